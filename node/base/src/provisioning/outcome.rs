//! The outcome of a registration, in the response format of Azure's Device Provisioning Service.

use actors::id::DeviceId;
use actors::time::Timestamp;
use serde_json::{json, Value};

use crate::rfc3339;

/// A device that is registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceAssignment {
    pub registration: String,
    pub device: DeviceId,
    pub hub: String,
    pub substatus: Substatus,
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Substatus {
    InitialAssignment,
    DeviceDataReset,
}

/// Why a device is not registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationError {
    BadId,
    /// No group and no device has the key that was used. One word for all, so that nobody learns
    /// which ids there are.
    Unauthenticated,
    /// The client certificate has expired or is not valid yet.
    CertificateNotValid,
    Disabled,
    RateLimited,
    /// Its tenant has as many devices as it may.
    QuotaExceeded,
    /// It could not be done now; another attempt finishes it.
    Unavailable,
}

impl DeviceAssignment {
    /// An id for the operation, which is over: all that there is to know comes with it.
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
    /// From 429 on, clients send the same again after a while.
    pub fn status(self) -> u16 {
        match self {
            Self::BadId => 400,
            Self::Unauthenticated | Self::CertificateNotValid => 401,
            Self::Disabled => 403,
            Self::RateLimited | Self::QuotaExceeded => 429,
            Self::Unavailable => 503,
        }
    }

    /// Seconds after which it may be tried again.
    pub fn retry_after(self) -> Option<u32> {
        (self.status() >= 429).then_some(3)
    }

    pub fn body(self) -> Value {
        let (code, message) = match self {
            Self::BadId => (400_004, "the registration id is not lawful"),
            Self::Unauthenticated => (401_002, "the registration could not be proven"),
            Self::CertificateNotValid => (401_002, "the certificate has expired or is not valid yet"),
            Self::Disabled => (403_003, "the device is disabled"),
            Self::RateLimited => (429_001, "too many registrations at once; try again"),
            Self::QuotaExceeded => (429_002, "the tenant has as many devices as its quota allows"),
            Self::Unavailable => (503_001, "the registration could not be finished now; try again"),
        };
        json!({ "errorCode": code, "trackingId": "", "message": message })
    }
}
