//! The outcome of a registration, in the response format of Azure's Device Provisioning Service. The types
//! are part of the edge protocol: only append variants.

use actors::id::DeviceId;
use actors::time::Timestamp;
use node_base::rfc3339;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

pub const NOT_ASSIGNED_TO_EDGE: &str =
    "the device is not assigned to this edge; assign it upstream with `holdfast device update ID --gateway EDGE`";

/// A successful registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAssignment {
    pub registration: String,
    pub device: DeviceId,
    pub hub: String,
    pub substatus: Substatus,
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Substatus {
    InitialAssignment,
    DeviceDataReset,
}

/// The reason why a registration failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistrationError {
    BadId,
    /// No group or device has the key. All such cases share one error, to prevent device ID enumeration.
    Unauthenticated,
    /// The client certificate has expired or is not valid yet.
    CertificateNotValid,
    Disabled,
    RateLimited,
    /// The tenant has reached its device quota.
    QuotaExceeded,
    /// A transient failure; a retry completes the registration.
    Unavailable,
    /// The request came through an edge that may not register this device.
    NotAssignedToEdge,
}

impl DeviceAssignment {
    /// The operation ID. The operation has already completed, so the response contains its full result.
    pub fn operation(&self) -> String {
        format!("5.{}", self.at.0)
    }

    pub fn body(&self) -> Value {
        let at = rfc3339::text(self.at);
        let substatus = match self.substatus {
            Substatus::InitialAssignment => "initialAssignment",
            Substatus::DeviceDataReset => "deviceDataReset",
        };
        json!({
            "operationId": self.operation(),
            "status": "assigned",
            "registrationState": {
                "registrationId": self.registration,
                "assignedHub": self.hub,
                "deviceId": self.device.as_str(),
                "status": "assigned",
                "substatus": substatus,
                "createdDateTimeUtc": at,
                "lastUpdatedDateTimeUtc": at,
                "etag": self.at.0.to_string(),
            },
        })
    }
}

impl RegistrationError {
    /// The HTTP status. Clients retry on 429 and above.
    pub fn status(self) -> u16 {
        match self {
            Self::BadId => 400,
            Self::Unauthenticated | Self::CertificateNotValid => 401,
            Self::Disabled | Self::NotAssignedToEdge => 403,
            Self::RateLimited | Self::QuotaExceeded => 429,
            Self::Unavailable => 503,
        }
    }

    /// Seconds to wait before retrying. A fleet that hits the rate limit together must not return together.
    pub fn retry_after(self) -> Option<u32> {
        match self {
            Self::RateLimited => Some(rand::random_range(3..=10)),
            _ => (self.status() >= 429).then_some(3),
        }
    }

    pub fn body(self) -> Value {
        let (code, message) = match self {
            Self::BadId => (400_004, "the registration id is invalid"),
            Self::Unauthenticated => (401_002, "failed to authenticate the registration"),
            Self::CertificateNotValid => (401_002, "the certificate has expired or is not valid yet"),
            Self::Disabled => (403_003, "the device is disabled"),
            Self::NotAssignedToEdge => (403_000, NOT_ASSIGNED_TO_EDGE),
            Self::RateLimited => (429_001, "too many registration attempts; try again"),
            Self::QuotaExceeded => (429_002, "the tenant has reached its device quota"),
            Self::Unavailable => (503_001, "failed to complete the registration; try again"),
        };
        json!({ "errorCode": code, "trackingId": "", "message": message })
    }
}
