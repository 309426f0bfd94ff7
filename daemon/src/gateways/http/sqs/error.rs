//! SQS errors, with the error names that the AWS SDKs expect.

use std::ops::RangeInclusive;

use dsync_core::{Code, Fault};
use http::{HeaderName, HeaderValue, StatusCode};
use serde_json::{Value, json};

use crate::gateways::http::problem::Problem;
use crate::gateways::http::reply::Reply;

/// The header from which SDKs read an error's name in the older SQS query protocol.
const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");

pub(super) type Result<T> = std::result::Result<T, Error>;

/// Why an action, or one entry of a batch, failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Error {
    pub(super) kind: Kind,
    pub(super) message: String,
}

/// The SQS errors that dsync returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    InvalidParameter,
    MissingParameter,
    InvalidContents,
    InvalidAttributeName,
    InvalidAttributeValue,
    NoQueue,
    QueueExists,
    InvalidReceipt,
    EmptyBatch,
    TooManyEntries,
    RepeatedEntryId,
    InvalidEntryId,
    BatchTooLong,
    OverLimit,
    Unsupported,
    InvalidToken,
    Denied,
    /// A temporary failure. SDKs retry it, as they do `Internal`.
    Unavailable,
    Internal,
}

impl Kind {
    /// Returns the error code and suggested fix for the doctor, if this error requires a change to
    /// the client or to a setting.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all others are invalid requests")]
    pub(super) const fn refusal_code_and_fix(self) -> Option<(Code, &'static str)> {
        Some(match self {
            Self::Unavailable
            | Self::Internal
            | Self::QueueExists
            | Self::InvalidReceipt
            | Self::OverLimit => return None,
            Self::InvalidToken | Self::Denied => (
                Code::Denied,
                "set the client's access key id to a token with the required right: `dsctl token create`",
            ),
            Self::NoQueue => (
                Code::NotFound,
                "correct the queue name in the client, or run `dsctl queue create NAME`",
            ),
            _ => (
                Code::InvalidArgument,
                "change the setting or the client: see docs/clients/sqs.md for what is supported",
            ),
        })
    }

    pub(super) fn with_message(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into() }
    }

    /// Returns the error's names in the JSON protocol and in the older query protocol.
    fn names(self) -> (&'static str, String) {
        let same = |name: &'static str| (name, name.to_owned());
        let long = |name: &'static str| (name, format!("AWS.SimpleQueueService.{name}"));
        match self {
            Self::InvalidParameter => {
                ("InvalidParameterValueException", "InvalidParameterValue".to_owned())
            }
            Self::MissingParameter => {
                ("MissingRequiredParameterException", "MissingParameter".to_owned())
            }
            Self::InvalidContents => same("InvalidMessageContents"),
            Self::InvalidAttributeName => same("InvalidAttributeName"),
            Self::InvalidAttributeValue => same("InvalidAttributeValue"),
            Self::NoQueue => ("QueueDoesNotExist", long("NonExistentQueue").1),
            Self::QueueExists => ("QueueNameExists", "QueueAlreadyExists".to_owned()),
            Self::InvalidReceipt => same("ReceiptHandleIsInvalid"),
            Self::EmptyBatch => long("EmptyBatchRequest"),
            Self::TooManyEntries => long("TooManyEntriesInBatchRequest"),
            Self::RepeatedEntryId => long("BatchEntryIdsNotDistinct"),
            Self::InvalidEntryId => long("InvalidBatchEntryId"),
            Self::BatchTooLong => long("BatchRequestTooLong"),
            Self::OverLimit => same("OverLimit"),
            Self::Unsupported => long("UnsupportedOperation"),
            Self::InvalidToken => same("InvalidClientTokenId"),
            Self::Denied => ("AccessDeniedException", "AccessDenied".to_owned()),
            Self::Unavailable => same("ServiceUnavailable"),
            Self::Internal => same("InternalFailure"),
        }
    }

    fn status(self) -> StatusCode {
        if self == Self::Unavailable {
            StatusCode::SERVICE_UNAVAILABLE
        } else if self == Self::Internal {
            StatusCode::INTERNAL_SERVER_ERROR
        } else if matches!(self, Self::InvalidToken | Self::Denied | Self::OverLimit) {
            StatusCode::FORBIDDEN
        } else {
            StatusCode::BAD_REQUEST
        }
    }

    /// Whether the request itself is the cause, so that a retry would not help.
    fn is_sender_fault(self) -> bool {
        self.status().is_client_error()
    }
}

impl Error {
    pub(super) fn build_reply(self) -> Reply {
        let (name, old_name) = self.kind.names();
        let whose = if self.kind.is_sender_fault() { "Sender" } else { "Receiver" };
        let body =
            json!({ "__type": format!("com.amazonaws.sqs#{name}"), "message": self.message });
        super::json_reply(body)
            .status(self.kind.status())
            .header(QUERY_ERROR, &format!("{old_name};{whose}"))
    }

    /// Returns this error as an element of a batch response's `Failed` list.
    pub(super) fn to_batch_failure(&self, id: &str) -> Value {
        let code = self.kind.names().1;
        let is_sender_fault = self.kind.is_sender_fault();
        json!({ "Id": id, "Code": code, "Message": self.message, "SenderFault": is_sender_fault })
    }
}

impl From<Fault> for Error {
    fn from(Fault { code, message, hint, retryable, .. }: Fault) -> Self {
        let kind = match code {
            Code::Denied => Kind::Denied,
            Code::Unavailable | Code::Timeout => Kind::Unavailable,
            _ if retryable => Kind::Unavailable,
            Code::InvalidArgument | Code::Conflict => Kind::InvalidParameter,
            Code::NotFound => Kind::NoQueue,
            Code::LimitReached => Kind::OverLimit,
            Code::Incompatible | Code::WrongRole => Kind::Unsupported,
            Code::Internal
            | Code::WrongCluster
            | Code::NotOwner
            | Code::Deadlock
            | Code::Wounded
            | Code::SessionExpired
            | Code::WouldBlock => Kind::Internal,
        };
        kind.with_message(
            hint.map_or_else(|| message.clone(), |hint| format!("{message} ({hint})")),
        )
    }
}

impl From<dsync_core::protocol::error::CausedFault> for Error {
    fn from(fault: dsync_core::protocol::error::CausedFault) -> Self {
        Fault::from(fault).into()
    }
}

impl From<dsync_ops::Error> for Error {
    fn from(error: dsync_ops::Error) -> Self {
        error.into_details().fault.into()
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let message = &problem.fault.message;
        match problem.status {
            StatusCode::UNAUTHORIZED => Kind::InvalidToken
                .with_message(format!("{message} (the access key must be a dsync access token)")),
            StatusCode::PAYLOAD_TOO_LARGE => Kind::InvalidParameter.with_message(message),
            _ => Fault::from(problem.fault.clone()).into(),
        }
    }
}

/// Checks that the parameter `name` is within `range`, and returns its value.
pub(super) fn check_in_range(name: &str, value: i64, range: RangeInclusive<u32>) -> Result<u32> {
    u32::try_from(value).ok().filter(|value| range.contains(value)).ok_or_else(|| {
        let (least, most) = range.into_inner();
        Kind::InvalidParameter
            .with_message(format!("{name} is {value}: it must be {least} to {most}"))
    })
}

/// Returns the error reply for a client that uses the AWS query protocol and can only parse XML.
pub(super) fn query_protocol_error() -> Reply {
    let body = "<ErrorResponse><Error><Type>Sender</Type><Code>InvalidAction</Code><Message>\
                this request uses the AWS query protocol, but dsync supports only the SQS JSON protocol. \
                Upgrade the SDK or library that sent it; for example, Celery's kombu before 5.3.4 uses the query protocol\
                </Message></Error></ErrorResponse>";
    Reply::bytes(HeaderValue::from_static("text/xml"), body).status(StatusCode::BAD_REQUEST)
}
