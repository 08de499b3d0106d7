//! Tells the connections that are meant for a member itself from those that a standby relays.
//!
//! The first bytes decide, so no second port is needed. The marks are valid TLS and HTTP/2, which etcd
//! ignores. They grant nothing: certificates and permissions are checked as on any connection.

/// What Quorate's own clients offer in a TLS handshake, after the real protocols. No host name has a slash.
pub(crate) const ALPN_MARK: &str = "quorate-direct/1";
/// The `SETTINGS_MAX_HEADER_LIST_SIZE` of Quorate's own clients, which is their mark in plain text.
pub const HEADER_LIST_MARK: u32 = 0x5171;
/// A mark is looked for in this many bytes at most.
pub const MAX_OPENING_BYTES: usize = 4096;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const PROBES: [&[u8]; 4] = [b"GET /health", b"GET /livez", b"GET /metrics", b"GET /readyz"];

/// Who has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opener {
    /// A reconciler, a job or a command of Quorate.
    Quorate,
    /// A health check or a scrape in plain text.
    Probe,
    /// Any other client.
    Application,
}

impl Opener {
    /// The opener of a connection that begins with these bytes; `None` if more are needed.
    pub fn of(opening: &[u8]) -> Option<Opener> {
        Self::recognize(opening)
            .or((opening.len() >= MAX_OPENING_BYTES).then_some(Opener::Application))
    }

    fn recognize(opening: &[u8]) -> Option<Opener> {
        let length = |bytes: &[u8]| bytes.iter().fold(0, |sum, it| sum << 8 | usize::from(*it));
        let has_mark = if opening.first()? == &0x16 {
            let hello = opening.get(5..5 + length(opening.get(3..5)?))?;
            hello.windows(ALPN_MARK.len()).any(|it| it == ALPN_MARK.as_bytes())
        } else if let Some(frame) = opening.strip_prefix(HTTP2_PREFACE) {
            let settings = frame.get(9..9 + length(frame.get(..3)?))?;
            settings
                .chunks(6)
                .any(|it| it.strip_prefix(&[0, 6]) == Some(&HEADER_LIST_MARK.to_be_bytes()))
        } else if PROBES.iter().any(|it| opening.starts_with(it)) {
            return Some(Opener::Probe);
        } else if PROBES.iter().chain([&HTTP2_PREFACE]).any(|it| it.starts_with(opening)) {
            return None;
        } else {
            false
        };
        Some(if has_mark { Opener::Quorate } else { Opener::Application })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_an_opening_is_taken_for_another_opener() {
        let http2 = |size: u32| {
            [HTTP2_PREFACE, &[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 6], &size.to_be_bytes()].concat()
        };
        let tls = |name: &str| [&[0x16, 3, 1, 0, 16], name.as_bytes()].concat();
        for (opening, opener) in [
            (http2(HEADER_LIST_MARK), Opener::Quorate),
            (http2(16_384), Opener::Application),
            (tls(ALPN_MARK), Opener::Quorate),
            (tls("quorate-direct.1"), Opener::Application),
            (b"GET /readyz?verbose".to_vec(), Opener::Probe),
            (b"POST /v3/kv/put".to_vec(), Opener::Application),
            (vec![0x16; MAX_OPENING_BYTES], Opener::Application),
        ] {
            assert_eq!(
                (0..=opening.len()).find_map(|end| Opener::of(&opening[..end])),
                Some(opener)
            );
        }
    }
}
