//! Decodes Protobuf with a message type from a descriptor set.

mod json;
mod scan;

use prost::Message;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value as Json;

use super::PayloadError;
use scan::WireLayout;

/// How many message types an error lists.
const LISTED_MAX: usize = 20;

#[derive(Debug)]
pub struct ProtobufSchema {
    message: MessageDescriptor,
    layout: WireLayout,
}

impl From<prost::DecodeError> for PayloadError {
    fn from(error: prost::DecodeError) -> Self {
        Self(error.to_string())
    }
}

impl ProtobufSchema {
    /// `message` may omit its package if it is unambiguous, and may be absent if the set has only one type.
    pub fn new(descriptor_set: &[u8], message: Option<&str>) -> Result<Self, String> {
        // prost-reflect panics while it reports an unknown syntax.
        let files = FileDescriptorSet::decode(descriptor_set).unwrap_or_default().file;
        if let Some(file) = files
            .iter()
            .find(|file| !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")))
        {
            return Err(format!("descriptor: {} uses editions, which are not supported; declare the same fields with syntax = \"proto3\"", file.name()));
        }
        // Start with the well-known types, which a set omits unless it was built with --include_imports.
        let mut pool = DescriptorPool::global();
        pool.decode_file_descriptor_set(descriptor_set).map_err(|error| {
            format!("descriptor: {error}; compile the .proto file with `protoc --include_imports --descriptor_set_out=FILE.pb FILE.proto`")
        })?;
        let own = || {
            pool.all_messages()
                .filter(|it| !it.is_map_entry() && !it.package_name().starts_with("google.protobuf"))
        };
        let name = message.map(|name| name.trim().trim_start_matches('.'));
        let mut candidates = own().filter(|it| name.is_none_or(|name| it.name() == name));
        let only = candidates.next().filter(|_| candidates.next().is_none());
        let message = name
            .and_then(|name| pool.get_message_by_name(name))
            .or(only)
            .ok_or_else(|| {
                let known: Vec<_> = own().take(LISTED_MAX).map(|it| it.full_name().to_owned()).collect();
                match (known.join(", "), name) {
                    (known, _) if known.is_empty() => "descriptor: the set has no message types".to_owned(),
                    (known, Some(name)) => {
                        format!("message: {name:?} does not identify a type; the descriptor set has {known}")
                    }
                    (known, None) => format!("message is required; the descriptor set has {known}"),
                }
            })?;
        Ok(Self {
            layout: WireLayout::new(&message)?,
            message,
        })
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Json, PayloadError> {
        self.layout.scan(bytes, &mut |_, _| {})?;
        Ok(json::fields(&DynamicMessage::decode(self.message.clone(), bytes)?))
    }

    pub(super) fn decode_members(
        &self,
        bytes: &[u8],
        members: &[String],
        on_value: &mut dyn FnMut(usize, Json),
    ) -> Result<(), PayloadError> {
        let mut selected = Vec::new();
        self.layout.scan(bytes, &mut |field, encoded| {
            // A field of a oneof clears the others.
            if field.is_in_oneof || members.contains(&field.name) {
                selected.extend_from_slice(encoded);
            }
        })?;
        let message = DynamicMessage::decode(self.message.clone(), &selected[..])?;
        for (index, name) in members.iter().enumerate() {
            if let Some(value) = self
                .message
                .get_field_by_name(name)
                .and_then(|field| json::field(&message, &field))
            {
                on_value(index, value);
            }
        }
        Ok(())
    }
}
