//! Room for large answers: taken before they are asked for, given back once the client has read them.
//!
//! A page may have megabytes, and a client that asks for it and does not read it costs them until
//! the kernel gives it up (see `server`). So all large answers of a node share one budget, and a
//! body is handed to the socket in pieces, so that it is known when it is gone.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::ServiceResponse;
use actix_web::web::{Bytes, Data};
use actix_web::{HttpMessage as _, ResponseError as _};
use actors::id::TenantId;
use actors::ports::CallError;
use cluster::catalog::Tenants;
use cluster::quota::{Resource, TenantPermit, TenantPool};
use tokio::sync::{watch, OwnedSemaphorePermit, Semaphore};

use super::auth::Principal;
use super::context::HttpAppState;
use super::problem::{AccessKind, HttpProblem};

/// Set aside for a page before it is asked for.
const PAGE_BYTES: usize = 8 * 1024 * 1024;
/// Pages up to this size are not counted; the library buffers as much of each.
const SMALL_PAGE_BYTES: usize = 32 * 1024;
/// Other answers up to this size are not counted: whoever watches the node must be served while
/// others do not read their pages.
const SMALL_BYTES: usize = 256 * 1024;
/// A body is given to the socket in pieces of this size.
const CHUNK_BYTES: usize = 32 * 1024;
/// What one permit stands for.
const UNIT_BYTES: usize = 1024;

/// Bytes of large answers that this node may hold.
pub struct ResponseBudget {
    units: Arc<Semaphore>,
    shares: Arc<TenantPool>,
}

/// Marks an answer that is read while it is sent, and has bounds of its own.
pub struct StreamedResponse;

/// Room that is taken. Dropped, it is given back.
pub struct MemoryReservation(OwnedSemaphorePermit, TenantPermit);

impl ResponseBudget {
    pub fn new(bytes_max: usize, tenants: watch::Receiver<Arc<Tenants>>) -> Self {
        Self {
            units: Arc::new(Semaphore::new(bytes_max / UNIT_BYTES)),
            shares: TenantPool::new(Resource::HttpResponseBytes, bytes_max, tenants),
        }
    }

    /// Waits for the room of a page: first within the tenant's share, then first come, first served.
    pub async fn page(&self, tenant: TenantId) -> MemoryReservation {
        let share = self.shares.acquire(tenant, PAGE_BYTES).await;
        let permit = self.units.clone().acquire_many_owned(units(PAGE_BYTES)).await;
        MemoryReservation(permit.expect("nobody closes this semaphore"), share)
    }

    fn try_reserve(&self, tenant: TenantId, bytes: usize) -> Option<MemoryReservation> {
        let share = self.shares.try_acquire(tenant, bytes)?;
        let permit = self.units.clone().try_acquire_many_owned(units(bytes)).ok()?;
        Some(MemoryReservation(permit, share))
    }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

impl MemoryReservation {
    /// Gives back what the answer does not need.
    fn shrunk_to(mut self, bytes: usize) -> Self {
        let needed = units(bytes) as usize;
        let spare = self.0.num_permits().saturating_sub(needed);
        drop(self.0.split(spare));
        self.1.shrink_to(bytes);
        self
    }
}

/// Holds the room of a large answer until it is read; refuses one there is no room for.
pub fn attach_reservation(response: ServiceResponse<BoxBody>) -> ServiceResponse<BoxBody> {
    if response.response().extensions().contains::<StreamedResponse>() {
        return response;
    }
    let reservation = response.request().extensions_mut().remove::<MemoryReservation>();
    let bytes = match response.response().body().size() {
        BodySize::Sized(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
        // A stream has bounds of its own.
        BodySize::None | BodySize::Stream => return response,
    };
    if bytes
        <= if reservation.is_some() {
            SMALL_PAGE_BYTES
        } else {
            SMALL_BYTES
        }
    {
        return response;
    }
    let app = response.request().app_data::<Data<HttpAppState>>().cloned();
    let tenant = response.request().extensions().get::<Principal>().map(|it| it.tenant);
    let reservation = match (reservation, app) {
        (Some(reservation), _) => Some(reservation.shrunk_to(bytes)),
        (None, Some(app)) => app
            .response_budget
            .try_reserve(tenant.unwrap_or(TenantId::DEFAULT), bytes),
        (None, None) => None,
    };
    let Some(reservation) = reservation else {
        let rejection = budget_exhausted().error_response();
        return response.into_response(rejection);
    };
    response.map_body(|_, body| match body.try_into_bytes() {
        Ok(rest) => BoxBody::new(ReservedBody {
            rest,
            _reservation: reservation,
        }),
        Err(body) => body,
    })
}

/// Too many answers wait for clients to read them.
pub fn budget_exhausted() -> HttpProblem {
    let what = "answers that clients have not read yet".to_owned();
    HttpProblem::of_call(CallError::Overloaded { what }, AccessKind::Read)
}

/// A body in pieces, together with its room.
struct ReservedBody {
    rest: Bytes,
    _reservation: MemoryReservation,
}

impl MessageBody for ReservedBody {
    type Error = Infallible;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.rest.len() as u64)
    }

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Infallible>>> {
        let chunk = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready((chunk > 0).then(|| Ok(self.rest.split_to(chunk))))
    }
}
