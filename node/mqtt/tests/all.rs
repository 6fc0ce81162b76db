//! Integration tests of the MQTT gateway, built as one binary so that they are linked only once.

mod mqtt_support;

mod mqtt_bad_input;
mod mqtt_exactly_once;
mod mqtt_faults;
mod mqtt_gateway;
mod mqtt_identity;
mod mqtt_limits;
mod mqtt_messages;
mod mqtt_pieces;
mod mqtt_profile_children;
mod mqtt_profiles;
mod mqtt_refusals;
mod mqtt_rejections;
mod mqtt_sessions;
mod mqtt_sparkplug;
mod mqtt_tenants;
mod mqtt_websocket;
