//! Converts errors to gRPC statuses.

use tonic::Status;

use crate::api_error::{ApiError, GrpcCode};

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Status {
        Status::new(to_tonic_code(error.code()), error.to_string())
    }
}

fn to_tonic_code(code: GrpcCode) -> tonic::Code {
    match code {
        GrpcCode::InvalidArgument => tonic::Code::InvalidArgument,
        GrpcCode::NotFound => tonic::Code::NotFound,
        GrpcCode::FailedPrecondition => tonic::Code::FailedPrecondition,
        GrpcCode::ResourceExhausted => tonic::Code::ResourceExhausted,
        GrpcCode::OutOfRange => tonic::Code::OutOfRange,
        GrpcCode::Unavailable => tonic::Code::Unavailable,
        GrpcCode::Cancelled => tonic::Code::Cancelled,
        GrpcCode::Unimplemented => tonic::Code::Unimplemented,
        GrpcCode::Internal => tonic::Code::Internal,
        GrpcCode::DataLoss => tonic::Code::DataLoss,
        GrpcCode::PermissionDenied => tonic::Code::PermissionDenied,
        GrpcCode::Unauthenticated => tonic::Code::Unauthenticated,
        GrpcCode::DeadlineExceeded => tonic::Code::DeadlineExceeded,
        GrpcCode::Unknown => tonic::Code::Unknown,
    }
}

/// Replaces tonic's error for a message that exceeds the size limit by the error of grpc-go,
/// because clients use the code of an error to decide whether to retry. Other statuses are returned
/// unchanged.
pub fn to_grpc_go_error(status: Status) -> Status {
    if status.code() != tonic::Code::OutOfRange {
        return status;
    }
    let Some(rest) = status.message().strip_prefix("Error, decoded message length too large: ")
    else {
        return status;
    };

    let mut numbers = rest
        .split(|character: char| !character.is_ascii_digit())
        .filter(|digits| !digits.is_empty());
    let size = numbers.next().unwrap_or("?");
    let limit = numbers.next().unwrap_or("?");
    let text = format!("grpc: received message larger than max ({size} vs. {limit})");
    Status::new(tonic::Code::ResourceExhausted, text)
}
