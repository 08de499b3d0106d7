//! Encodes the headers of gRPC requests with HPACK, the header compression of HTTP/2.
//!
//! Both sides of a connection keep the same list of header fields, which HPACK calls the dynamic
//! table. A field is sent as text in the first request, which adds it to the table. Later requests
//! refer to it by its index, in a single byte.
//!
//! Source: RFC 7541 for HPACK; gRPC's `PROTOCOL-HTTP2.md` for the fields.

use bytes::{BufMut, Bytes};

use crate::engine::api::encode_string;

/// The number of entries in HPACK's static table, a fixed list of common fields. The indexes of the
/// dynamic table continue after it: the newest entry has the index 62.
const STATIC_ENTRY_COUNT: usize = 61;
/// How many entries of the dynamic table are used. With more, an index would not fit into one byte.
const MAX_DYNAMIC_ENTRIES: usize = 126 - STATIC_ENTRY_COUNT;
/// The size of the dynamic table, in bytes as RFC 7541 §4.1 counts them, unless the peer sets
/// another one. The fields that are sent here need far less.
const DEFAULT_TABLE_BYTES: u32 = 4096;

/// The first bytes of a field that is sent as text and added to the dynamic table. They contain the
/// name of the field, either as its index in the static table or as text.
const PATH_FIELD_PREFIX: &[u8] = b"\x44";
const AUTHORITY_FIELD_PREFIX: &[u8] = b"\x41";
const CONTENT_TYPE_FIELD_PREFIX: &[u8] = b"\x5f";
const TE_FIELD_PREFIX: &[u8] = b"\x40\x02te";
const TOKEN_FIELD_PREFIX: &[u8] = b"\x40\x05token";

/// Encodes the headers of all requests on one connection.
#[derive(Debug)]
pub(super) struct HeaderEncoder {
    /// The host and the port of the member, for the field `:authority`.
    authority: Bytes,
    uses_tls: bool,
    token: Option<Bytes>,
    /// The fields in the dynamic table, each with its first bytes and its value. The oldest is
    /// first.
    entries: Vec<(&'static [u8], Bytes)>,
    /// Whether the dynamic table is not used, because the peer allows only a small one.
    is_table_disabled: bool,
    /// Whether the peer was told that the table is not used, which HPACK requires.
    is_size_update_sent: bool,
}

impl HeaderEncoder {
    pub(super) fn new(authority: &str, uses_tls: bool) -> HeaderEncoder {
        let authority = Bytes::copy_from_slice(authority.as_bytes());
        HeaderEncoder {
            authority,
            uses_tls,
            token: None,
            entries: Vec::new(),
            is_table_disabled: false,
            is_size_update_sent: false,
        }
    }

    pub(super) fn with_token(self, token: Option<&[u8]>) -> HeaderEncoder {
        HeaderEncoder { token: token.map(Bytes::copy_from_slice), ..self }
    }

    /// Sets the size of the dynamic table, in bytes, that the peer allows. If it is below the
    /// default size, the table is not used at all, so that this encoder never has to remove an
    /// entry.
    pub(super) fn set_peer_table_size(&mut self, size: u32) {
        self.is_table_disabled |= size < DEFAULT_TABLE_BYTES;
    }

    /// Encodes the headers of a request for the gRPC method with this path.
    pub(super) fn encode_request(&mut self, path: &Bytes) -> Vec<u8> {
        let mut block = Vec::with_capacity(16);
        if self.is_table_disabled && !self.is_size_update_sent {
            self.is_size_update_sent = true;
            self.entries.clear();
            block.put_u8(0x20); // The dynamic table has a size of 0 bytes from now on.
        }
        // These are `:method: POST`, and `:scheme: https` or `http`, from the static table.
        block.put_slice(if self.uses_tls { b"\x83\x87" } else { b"\x83\x86" });
        self.put_field(PATH_FIELD_PREFIX, path, &mut block);
        let authority = self.authority.clone();
        self.put_field(AUTHORITY_FIELD_PREFIX, &authority, &mut block);
        self.put_field(
            CONTENT_TYPE_FIELD_PREFIX,
            &Bytes::from_static(b"application/grpc"),
            &mut block,
        );
        self.put_field(TE_FIELD_PREFIX, &Bytes::from_static(b"trailers"), &mut block);
        if let Some(token) = self.token.clone() {
            self.put_field(TOKEN_FIELD_PREFIX, &token, &mut block);
        }
        block
    }

    /// Appends one field to `block`: its index if the dynamic table contains it, otherwise its
    /// text. `name` is one of the constants above, such as [`PATH_FIELD_PREFIX`].
    fn put_field(&mut self, name: &'static [u8], value: &Bytes, block: &mut Vec<u8>) {
        let position = self.entries.iter().position(|it| it.0 == name && it.1 == *value);
        if let Some(position) = position {
            let index = STATIC_ENTRY_COUNT + self.entries.len() - position;
            // MAX_DYNAMIC_ENTRIES keeps the index below 127, so it always fits.
            block.put_u8(0x80 | u8::try_from(index).unwrap_or(0));
            return;
        }
        if self.is_table_disabled || self.entries.len() == MAX_DYNAMIC_ENTRIES {
            block.put_u8(0); // What follows is a field as text, which is not added to the table.
            let name = match name {
                PATH_FIELD_PREFIX => &b"\x05:path"[..],
                AUTHORITY_FIELD_PREFIX => b"\x0a:authority",
                CONTENT_TYPE_FIELD_PREFIX => b"\x0ccontent-type",
                TOKEN_FIELD_PREFIX => b"\x05token",
                _ => b"\x02te",
            };
            block.put_slice(name);
        } else {
            self.entries.push((name, value.clone()));
            block.put_slice(name);
        }
        encode_string(value, block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_written_in_full_once_and_then_by_its_index() {
        let (range, put) = (Bytes::from_static(b"/kv/Range"), Bytes::from_static(b"/kv/Put"));
        let mut encoder = HeaderEncoder::new("a:1", false);
        let in_full =
            b"\x83\x86\x44\x09/kv/Range\x41\x03a:1\x5f\x10application/grpc\x40\x02te\x08trailers";
        assert_eq!(encoder.encode_request(&range), &in_full[..]);
        assert_eq!(encoder.encode_request(&range), &b"\x83\x86\xc1\xc0\xbf\xbe"[..]);
        assert_eq!(encoder.encode_request(&put), &b"\x83\x86\x44\x07/kv/Put\xc1\xc0\xbf"[..]);
        assert_eq!(encoder.encode_request(&range), &b"\x83\x86\xc2\xc1\xc0\xbf"[..]);
    }

    #[test]
    fn every_field_is_written_in_full_for_a_peer_without_a_table() {
        let path = Bytes::from_static(b"/x");
        let mut encoder = HeaderEncoder::new("a", false);
        encoder.set_peer_table_size(0);
        let in_full = b"\x83\x86\x00\x05:path\x02/x\x00\x0a:authority\x01a\
            \x00\x0ccontent-type\x10application/grpc\x00\x02te\x08trailers";
        assert_eq!(encoder.encode_request(&path), [&b"\x20"[..], in_full].concat());
        assert_eq!(encoder.encode_request(&path), &in_full[..]);
    }
}
