//! Which requests are understood, and how each begins.

use super::{KafkaReader, MalformedKafkaRequest};

macro_rules! apis {
    ($( $api:ident $key:literal $first:literal..=$last:literal; )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(clippy::enum_variant_names)] // as Kafka calls them
        pub enum KafkaApi { $( $api, )* }

        /// Key and versions of each.
        pub const APIS: &[(KafkaApi, i16, i16, i16)] = &[ $( (KafkaApi::$api, $key, $first, $last), )* ];
    };
}

// The last versions before requests became "flexible", but for ApiVersions, with which every client begins.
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

/// The key of ApiVersions, which is answered in whatever version it is asked.
pub const API_VERSIONS: i16 = 18;

/// How a request begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaRequestHeader {
    /// `None`: it is not understood in this version.
    pub api: Option<KafkaApi>,
    /// For the log.
    pub key: i16,
    pub version: i16,
    /// Comes back with the answer.
    pub correlation: i32,
    pub client: String,
}

impl KafkaRequestHeader {
    /// # Errors
    /// It is no request.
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
