//! Request and response types of the HTTP API, and a typed client. The server (`node/http`) and the CLI share the
//! types, and the OpenAPI document is derived from them.
