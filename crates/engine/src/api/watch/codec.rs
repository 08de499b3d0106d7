//! The codec of watch streams. It decodes requests like tonic's own codec, and encodes nothing,
//! because `body.rs` does.

use std::convert::Infallible;

use prost::Message;
use quorate_io::proto::etcdserverpb::WatchRequest;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Decodes the requests of a watch stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchCodec;

impl tonic::codec::Codec for WatchCodec {
    type Encode = Infallible;
    type Decode = WatchRequest;
    type Encoder = WatchCodec;
    type Decoder = WatchCodec;

    fn encoder(&mut self) -> WatchCodec {
        WatchCodec
    }

    fn decoder(&mut self) -> WatchCodec {
        WatchCodec
    }
}

impl Encoder for WatchCodec {
    type Item = Infallible;
    type Error = Status;

    fn encode(&mut self, it: Infallible, _: &mut EncodeBuf<'_>) -> Result<(), Status> {
        match it {}
    }
}

impl Decoder for WatchCodec {
    type Item = WatchRequest;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<WatchRequest>, Status> {
        let request = WatchRequest::decode(from);
        // This is the status that tonic's own codec returns.
        request.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
