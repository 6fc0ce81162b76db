//! The sample fleet: pumps, cold rooms and trucks at five sites. A reading is a function of the device and the time.

use std::f64::consts::TAU;

use serde_json::{json, Value};

/// Name, latitude and longitude.
const SITES: [(&str, f64, f64); 5] = [
    ("Hamburg", 53.55, 9.99),
    ("Lyon", 45.76, 4.84),
    ("Milan", 45.46, 9.19),
    ("Vienna", 48.21, 16.37),
    ("Warsaw", 52.23, 21.01),
];
pub const KINDS: [SampleKind; 3] = [SampleKind::Pump, SampleKind::ColdRoom, SampleKind::Truck];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleKind {
    Pump,
    ColdRoom,
    Truck,
}

impl SampleKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Pump => "pump",
            Self::ColdRoom => "coldroom",
            Self::Truck => "truck",
        }
    }
}

pub struct SampleDevice {
    pub id: String,
    pub kind: SampleKind,
    pub is_online: bool,
    number: u32,
}

/// The last twentieth of each kind is offline.
pub fn devices(total: u32) -> Vec<SampleDevice> {
    let counts = [total - total / 4 - total / 6, total / 4, total / 6];
    let of_kind = |(kind, count): (SampleKind, u32)| {
        (1..=count).map(move |number| SampleDevice {
            id: format!("{}-{number:03}", kind.name()),
            kind,
            is_online: number <= count - count / 20,
            number,
        })
    };
    KINDS.into_iter().zip(counts).flat_map(of_kind).collect()
}

impl SampleDevice {
    pub fn tags(&self) -> Value {
        let (site, lat, lon) = self.site(0);
        match self.kind {
            SampleKind::Truck => json!({ "site": site }),
            _ => {
                json!({ "site": site, "lat": round(lat + self.noise(1.0) * 0.3), "lon": round(lon + self.noise(2.0) * 0.5) })
            }
        }
    }

    /// `hours` counts from the start of the demo. A few devices develop a fault before it, which raises the alarms.
    pub fn reading(&self, hours: f64) -> Value {
        let site = f64::from(self.number % 5);
        let wave = |period: f64, phase: f64| (TAU * (hours / period + phase)).sin();
        let fault = |every: u32, at: u32, onset: f64| {
            f64::from(self.number % every == at) * (1.0 + hours / onset).clamp(0.0, 1.0).powi(2)
        };
        let (own, noise) = (self.noise(3.0), self.noise(hours));
        let load = wave(24.0, site / 14.0) + 0.3 * wave(6.0, site / 5.0);
        match self.kind {
            SampleKind::Pump => json!({
                "temperature": round(54.0 + 3.0 * site + 4.0 * load + 2.5 * own + 0.6 * noise + 28.0 * fault(31, 3, 6.0)),
                "vibration": round(2.0 + 0.3 * site + 0.3 * load + 0.1 * noise + 4.5 * (fault(31, 3, 9.0) + fault(17, 9, 3.0))),
                "pressure": round(6.0 - 0.5 * site + 0.4 * load + 0.25 * own + 0.05 * noise),
                "power": round(14.0 + 2.5 * site + 4.0 * load + own + 0.3 * noise),
            }),
            SampleKind::ColdRoom => json!({
                "temperature": round(2.5 + 0.7 * site + 0.3 * wave(2.0, own) + 0.4 * load + 0.1 * noise + 7.0 * fault(23, 1, 2.0)),
                "humidity": round(78.0 + 2.5 * site - 3.0 * load + own + 0.5 * noise),
            }),
            SampleKind::Truck => {
                let ((_, from_lat, from_lon), (_, to_lat, to_lon)) = (self.site(0), self.site(1));
                let progress = 0.5 + 0.5 * wave(24.0, own);
                json!({
                    "lat": round(from_lat + (to_lat - from_lat) * progress),
                    "lon": round(from_lon + (to_lon - from_lon) * progress),
                    "speed": round((85.0 + 4.0 * noise) * wave(24.0, own + 0.25).abs()),
                    "battery": round((65.0 + 25.0 * wave(12.0, own)) * (1.0 - 0.85 * fault(7, 2, 4.0))),
                })
            }
        }
    }

    fn site(&self, offset: usize) -> (&'static str, f64, f64) {
        SITES[(self.number as usize + offset) % SITES.len()]
    }

    /// A repeatable number between -1 and 1.
    fn noise(&self, seed: f64) -> f64 {
        ((f64::from(self.number) * 17.31 + f64::from(self.kind as u8) + seed * 91.7).sin() * 50_021.0).fract()
    }
}

fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
