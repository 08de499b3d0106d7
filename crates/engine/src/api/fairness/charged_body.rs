//! Charges each frame of every response to its connection, until the frame is written to the socket.
//!
//! hyper and h2 keep frames after the body has ended, for as long as the client does not read. So
//! the charge is a part of the frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http::Response;
use bytes::{Buf, Bytes};
use hyper::body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use super::memory_budget::{MemoryBudget, Reservation};
use crate::api::connection::Connection;

/// A long frame reports progress each time that this much of it is written.
const PROGRESS_BYTES: usize = 64 << 10;

/// The extension of a response that has reserved the memory of its frames beforehand. The
/// reservation lasts until the last of them is written.
#[derive(Clone, Debug)]
pub(in crate::api) struct Prepaid(pub(in crate::api) Arc<Reservation>);

/// The body of a response to the [current](Connection::current) connection.
pub(in crate::api) struct ChargedBody {
    body: Body,
    unsent_memory: MemoryBudget,
    prepaid: Option<Prepaid>,
}

impl ChargedBody {
    pub(in crate::api) fn wrap(
        mut response: Response<Body>,
        unsent_memory: MemoryBudget,
    ) -> Response<ChargedBody> {
        let prepaid = response.extensions_mut().remove();
        response.map(|body| ChargedBody { body, unsent_memory, prepaid })
    }

    fn charge(&self, bytes: Bytes) -> ChargedBytes {
        let connection = Connection::current();
        let length = bytes.len();
        connection.add_unsent(length);

        let charge = match &self.prepaid {
            Some(prepaid) => Charge::Prepaid(prepaid.clone()),
            None => Charge::Own(self.unsent_memory.charge(length)),
        };
        ChargedBytes { bytes, length, connection, charge }
    }
}

impl hyper::body::Body for ChargedBody {
    type Data = ChargedBytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ChargedBytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|bytes| self.charge(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The data of a frame.
pub(in crate::api) struct ChargedBytes {
    /// What is still to be written.
    bytes: Bytes,
    length: usize,
    connection: Connection,
    charge: Charge,
}

enum Charge {
    Own(Reservation),
    Prepaid(Prepaid),
}

impl Buf for ChargedBytes {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        let written = self.length - self.bytes.len();
        self.bytes.advance(count);

        let is_step = (written + count) / PROGRESS_BYTES > written / PROGRESS_BYTES;
        match &self.charge {
            Charge::Own(reservation) if is_step => reservation.note_progress(),
            Charge::Prepaid(Prepaid(reservation)) if is_step || self.bytes.is_empty() => {
                reservation.note_progress();
            }
            _ => {}
        }
    }
}

impl Drop for ChargedBytes {
    fn drop(&mut self) {
        self.connection.subtract_unsent(self.length);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test]
    async fn a_frame_stays_charged_after_its_body_has_ended() {
        for is_prepaid in [false, true] {
            let unsent = MemoryBudget::new(1000);
            let large = MemoryBudget::new(1000);
            let mut response = Response::new(Body::new(Full::new(Bytes::from(vec![0; 900]))));
            if is_prepaid {
                response.extensions_mut().insert(Prepaid(Arc::new(large.charge(900))));
            }

            let mut body = ChargedBody::wrap(response, unsent.clone()).into_body();
            let connection = Connection::new();
            let frame = connection.clone().scope(body.frame()).await;
            drop(body);

            let have_room = || [&unsent, &large].map(|budget| budget.try_reserve(500).is_some());
            assert_eq!((have_room(), connection.unsent_bytes()), ([is_prepaid, !is_prepaid], 900));
            drop(frame);
            assert_eq!((have_room(), connection.unsent_bytes()), ([true, true], 0));
        }
    }
}
