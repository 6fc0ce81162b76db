//! Client methods for routes and their dead letters.

use reqwest::Method;
use serde_json::{Map, Value};

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::dead_letters::{DeadLetterParams, RouteDeadLetter, RouteDeadLetterList, RouteDeadLettersChanged};
use crate::routes::{RouteList, RouteView};

const PATH: &str = "/api/v1/routes";

impl ApiClient {
    /// Lists the tenant's routes with their progress.
    pub async fn list_routes(&self) -> Result<ApiResponse<RouteList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a route with its progress.
    pub async fn get_route(&self, name: &str) -> Result<ApiResponse<RouteView>, ClientError> {
        self.get_as(&path(name)).await
    }

    /// Creates or replaces a route. The node validates `definition` as a [`crate::routes::RouteSpecBody`].
    pub async fn put_route(
        &self,
        name: &str,
        definition: &Map<String, Value>,
    ) -> Result<ApiResponse<RouteView>, ClientError> {
        self.send_as(Method::PUT, &path(name), Some(definition)).await
    }

    /// Deletes a route with its offsets and dead letters.
    pub async fn delete_route(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &path(name), None::<&()>).await
    }

    /// Returns one page of a route's dead letters, without their records.
    pub async fn list_route_dead_letters(
        &self,
        route: &str,
        params: &DeadLetterParams,
    ) -> Result<ApiResponse<RouteDeadLetterList>, ClientError> {
        let query = query(&[
            ("limit", params.limit.clone()),
            ("after", params.after.clone()),
            ("timeout_ms", params.timeout_ms.clone()),
        ]);
        self.get_as(&format!("{}{query}", dead_letter_path(route, None)?)).await
    }

    /// Returns one dead letter with its record.
    pub async fn get_route_dead_letter(
        &self,
        route: &str,
        id: &str,
    ) -> Result<ApiResponse<RouteDeadLetter>, ClientError> {
        self.get_as(&dead_letter_path(route, Some(id))?).await
    }

    /// Sends one dead letter to the destination again, or all if `id` is `None`.
    pub async fn replay_route_dead_letters(
        &self,
        route: &str,
        id: Option<&str>,
    ) -> Result<ApiResponse<RouteDeadLettersChanged>, ClientError> {
        let path = format!("{}/replay", dead_letter_path(route, id)?);
        self.send_as(Method::POST, &path, None::<&()>).await
    }

    /// Deletes one dead letter, or all if `id` is `None`.
    pub async fn purge_route_dead_letters(
        &self,
        route: &str,
        id: Option<&str>,
    ) -> Result<ApiResponse<RouteDeadLettersChanged>, ClientError> {
        let path = dead_letter_path(route, id)?;
        self.send_as(Method::DELETE, &path, None::<&()>).await
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}

fn dead_letter_path(route: &str, id: Option<&str>) -> Result<String, ClientError> {
    let list = format!("{}/dead-letters", path(route));
    match id {
        None => Ok(list),
        Some(id) if RouteDeadLetter::is_addressable(id) => Ok(format!("{list}/{}", escape(id))),
        Some(id) => Err(ClientError::InvalidRequest {
            reason: format!("{id:?} is not the id of a dead letter"),
        }),
    }
}
