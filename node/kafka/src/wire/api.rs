//! The supported Kafka APIs and the request header.

use super::{KafkaReader, MalformedKafkaRequest};

macro_rules! apis {
    ($( $api:ident $key:literal $first:literal..=$last:literal; )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(clippy::enum_variant_names)] // the names follow Kafka's
        pub enum KafkaApi { $( $api, )* }

        /// Each API with its key and its lowest and highest supported version.
        pub const APIS: &[(KafkaApi, i16, i16, i16)] = &[ $( (KafkaApi::$api, $key, $first, $last), )* ];
    };
}

// The last versions before the "flexible" encoding, except for ApiVersions, which every client sends first.
apis! {
    Produce 0 3..=8;
    Fetch 1 4..=11;
    ListOffsets 2 1..=5;
    Metadata 3 0..=8;
    OffsetCommit 8 2..=7;
    OffsetFetch 9 1..=5;
    FindCoordinator 10 0..=2;
    JoinGroup 11 0..=5;
    Heartbeat 12 0..=3;
    LeaveGroup 13 0..=3;
    SyncGroup 14 0..=3;
    DescribeGroups 15 0..=4;
    ListGroups 16 0..=2;
    SaslHandshake 17 0..=1;
    ApiVersions 18 0..=4;
    InitProducerId 22 0..=1;
    DescribeConfigs 32 0..=3;
    SaslAuthenticate 36 0..=1;
    DeleteGroups 42 0..=1;
}

/// The key of ApiVersions, which gets a response in any request version.
pub const API_VERSIONS: i16 = 18;

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaRequestHeader {
    /// `None` if the API or its version is unsupported.
    pub api: Option<KafkaApi>,
    /// For the log.
    pub key: i16,
    pub version: i16,
    /// Echoed in the response.
    pub correlation: i32,
    pub client: String,
}

impl KafkaRequestHeader {
    pub fn read(reader: &mut KafkaReader<'_>) -> Result<Self, MalformedKafkaRequest> {
        let (key, version, correlation) = (reader.i16()?, reader.i16()?, reader.i32()?);
        let known = APIS.iter().find(|(_, known, ..)| *known == key);
        let known = known.filter(|(_, _, first, last)| (*first..=*last).contains(&version));
        Ok(Self {
            api: known.map(|(api, ..)| *api),
            key,
            version,
            correlation,
            client: reader.text_or_none()?.unwrap_or_default(),
        })
    }
}
