//! Client methods for enrollment groups and individual enrollments.

use reqwest::Method;

use super::{escape, json_body, ApiClient, ApiRequest, ApiResponse, ClientError, PageRange};
use crate::enrollments::{
    EnrollmentGroupBody, EnrollmentGroupList, EnrollmentGroupView, IndividualEnrollmentBody, IndividualEnrollmentList,
    RegistrationList,
};

const PATH: &str = "/api/v1/enrollments";
const INDIVIDUAL: &str = "/api/v1/individual-enrollments";

impl ApiClient {
    /// Creates a group. Fails with status 412 if it already exists.
    pub async fn create_enrollment_group(
        &self,
        id: &str,
        group: &EnrollmentGroupBody,
    ) -> Result<ApiResponse<EnrollmentGroupView>, ClientError> {
        let path = path(id);
        let request = ApiRequest {
            path: &path,
            headers: vec![("if-none-match", "*".to_owned())],
            body: Some(json_body(group)?),
        };
        self.send(Method::PUT, request).await?.parse()
    }

    /// Lists the tenant's groups, including their keys.
    pub async fn list_enrollment_groups(&self) -> Result<ApiResponse<EnrollmentGroupList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a group, including its keys.
    pub async fn get_enrollment_group(&self, id: &str) -> Result<ApiResponse<EnrollmentGroupView>, ClientError> {
        self.get_as(&path(id)).await
    }

    /// Deletes a group. Its registered devices remain.
    pub async fn delete_enrollment_group(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &path(id), None::<&()>).await
    }

    /// Returns up to `limit` devices that registered through a group, continuing at `cursor`.
    pub async fn list_enrollment_registrations(
        &self,
        id: &str,
        cursor: Option<String>,
        limit: u32,
    ) -> Result<ApiResponse<RegistrationList>, ClientError> {
        let path = format!("{}/registrations", path(id));
        let range = PageRange {
            cursor: "cursor",
            from: cursor,
            limit,
        };
        self.get_pages(&path, &[], range).await?.parse()
    }

    /// Fails with status 412 if the enrollment already exists.
    pub async fn create_individual_enrollment(
        &self,
        id: &str,
        body: &IndividualEnrollmentBody,
    ) -> Result<ApiResponse, ClientError> {
        let path = &format!("{INDIVIDUAL}/{}", escape(id));
        self.send(
            Method::PUT,
            ApiRequest {
                path,
                headers: vec![("if-none-match", "*".to_owned())],
                body: Some(json_body(body)?),
            },
        )
        .await
    }

    pub async fn get_individual_enrollment(&self, id: &str) -> Result<ApiResponse, ClientError> {
        self.get(&format!("{INDIVIDUAL}/{}", escape(id))).await
    }

    pub async fn delete_individual_enrollment(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &format!("{INDIVIDUAL}/{}", escape(id)), None::<&()>)
            .await
    }

    pub async fn list_individual_enrollments(
        &self,
        from: Option<String>,
        limit: u32,
    ) -> Result<ApiResponse<IndividualEnrollmentList>, ClientError> {
        self.get_pages(
            INDIVIDUAL,
            &[],
            PageRange {
                cursor: "cursor",
                from,
                limit,
            },
        )
        .await?
        .parse()
    }
}

fn path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}
