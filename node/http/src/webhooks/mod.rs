//! Webhooks, such as those of LoRaWAN network servers: the profile of a gateway device maps each request like a publish.

mod delivery;
pub mod login;

use actix_web::{web, HttpResponse};
use node_api::webhooks::{WebhookParams, WebhookResult};

use crate::body::HttpRequestBody;
use crate::context::{params, HttpRequestContext};
use crate::problem::HttpProblem;
use crate::respond::receipt;
use crate::telemetry;

#[utoipa::path(post, path = "/api/v1/ingest/{gateway}", tag = "telemetry", operation_id = "postWebhook",
    params(("gateway" = String, Path, description = "A device with a profile. Its password is accepted as a bearer token, and in Basic authentication"), WebhookParams),
    request_body(content(("application/json"), ("application/octet-stream")), description = "The raw payload"),
    responses((status = 201, description = "Stored on a majority of the replicas", body = WebhookResult),
        (status = 200, description = "Already stored, or ignored by the profile", body = WebhookResult),
        (status = 409, description = "The gateway has no profile, or the device is disabled"),
        (status = 429, description = "Too many logins have failed, or the tenant has exceeded its rate limit; retry after Retry-After")))]
pub async fn post(
    context: HttpRequestContext,
    gateway: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    receive(&context, &gateway, String::new(), body).await
}

#[utoipa::path(post, path = "/api/v1/ingest/{gateway}/{path}", tag = "telemetry", operation_id = "postWebhookAtPath",
    params(("gateway" = String, Path, description = "A device with a profile. Its password is accepted as a bearer token, and in Basic authentication"),
        ("path" = String, Path, description = "The topic, which may contain slashes"), WebhookParams),
    request_body(content(("application/json"), ("application/octet-stream")), description = "The raw payload"),
    responses((status = 201, description = "Stored on a majority of the replicas", body = WebhookResult),
        (status = 200, description = "Already stored, or ignored by the profile", body = WebhookResult),
        (status = 409, description = "The gateway has no profile, or the device is disabled"),
        (status = 429, description = "Too many logins have failed, or the tenant has exceeded its rate limit; retry after Retry-After")))]
pub async fn post_at_path(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (gateway, topic) = path.into_inner();
    receive(&context, &gateway, topic, body).await
}

async fn receive(
    context: &HttpRequestContext,
    gateway: &str,
    path: String,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let gateway = context.device(gateway)?;
    let topic = params::<WebhookParams>(&context.request)?.event.unwrap_or(path);
    let message = telemetry::message(context.headers(), body)?;
    let (result, reply) = delivery::deliver(context, gateway, &topic, message).await?;
    let mut response = if reply.is_some() && !result.repeated {
        HttpResponse::Created()
    } else {
        HttpResponse::Ok()
    };
    receipt(&mut response, reply.and_then(|reply| reply.receipt));
    Ok(response.json(result))
}
