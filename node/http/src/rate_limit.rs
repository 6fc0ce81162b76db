//! Rate limits for sign-in, certificates, settings, enrollments, modules and file uploads. They apply per node: to a
//! tenant if the caller is authenticated, and otherwise to its address.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use actix_web::dev::ServiceRequest;
use actix_web::{web, HttpMessage as _};

use crate::auth::Principal;
use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// Callers share buckets by hash, which bounds the memory.
const BUCKETS: usize = 1024;
/// A caller may use the requests of this period at once.
const BURST: Duration = Duration::from_secs(10);
/// Parts of routes, and the requests per second that those routes share.
const LIMITS: [(&[&str], u32); 5] = [
    (&["/oidc"], 10),
    (
        &[
            "/v1/ca",
            "/cluster/security",
            "/reencrypt",
            "/settings",
            "/backups/encryption",
        ],
        20,
    ),
    (&["/.well-known/est/"], 100),
    (&["/files", "/uploads/"], 100),
    (
        &["individual-enrollments", "^/enrollment", "^/registrations", "/modules/"],
        200,
    ),
];

/// For each bucket, the time at which it is full again.
#[derive(Default)]
pub struct RouteRateLimiter(RandomState, Mutex<std::collections::BTreeMap<(usize, usize), Instant>>);

/// The limit of a route.
#[derive(Clone, Copy)]
pub struct RouteLimit(usize);

impl RouteLimit {
    pub fn of(route: &str) -> Option<Self> {
        let route = format!("^{route}");
        LIMITS
            .iter()
            .position(|(parts, _)| parts.iter().any(|part| route.contains(part)))
            .map(Self)
    }

    pub fn check(self, request: &ServiceRequest) -> Result<(), HttpProblem> {
        let app = request
            .app_data::<web::Data<HttpAppState>>()
            .expect("the server registers the app state");
        let RouteRateLimiter(hasher, buckets) = &app.rate_limiter;
        let caller = match (
            request.extensions().get::<Principal>(),
            request.peer_addr().map(|peer| peer.ip().to_canonical()),
        ) {
            (Some(principal), _) => {
                // A cluster-wide token reads the settings of every tenant for one file.
                let selects_tenant = principal.caller.of().is_none() && request.path().starts_with("/api/v1/tenants/");
                let named = request.match_info().get("name").filter(|_| selects_tenant);
                hasher.hash_one((principal.tenant, named))
            }
            // One host usually has a whole /64.
            (None, Some(IpAddr::V6(address))) => hasher.hash_one(address.to_bits() >> 64),
            (None, address) => hasher.hash_one(address),
        };
        let (now, rate) = (Instant::now(), LIMITS[self.0].1);
        let mut buckets = buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let full_at = buckets.entry((self.0, caller as usize % BUCKETS)).or_insert(now);
        if *full_at > now + BURST {
            let detail = format!("this endpoint accepts {rate} requests per second; nothing was done; retry later");
            return Err(HttpProblem::new(ProblemKind::Overloaded, detail));
        }
        *full_at = now.max(*full_at) + Duration::from_secs(1) / rate;
        Ok(())
    }
}
