//! gRPC's server reflection, from which tools such as grpcurl learn the services and their
//! messages.

use axum::http::Request;
use futures_util::future::ready;
use quorate_io::proto::FILE_DESCRIPTOR_SET;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service as _;
use tonic_reflection::server::Builder;

use crate::api::dispatch::ResponseFuture;

/// Answers a call of either version of the protocol. The service is built for each call, because
/// calls are rare and its index would take memory in every member.
pub(in crate::api) fn handle(request: Request<Body>) -> ResponseFuture {
    let builder = Builder::configure().register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET);
    let response = if request.uri().path().starts_with("/grpc.reflection.v1alpha.") {
        builder.build_v1alpha().map(|service| service.accept_compressed(Gzip).call(request))
    } else {
        builder.build_v1().map(|service| service.accept_compressed(Gzip).call(request))
    };

    response.unwrap_or_else(|error| {
        Box::pin(ready(Ok(Status::internal(error.to_string()).into_http())))
    })
}
