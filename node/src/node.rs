//! The parts of a running host, built from the bottom. Tasks and services are handed only those that they need.

use crate::host::{FolderError, Host};
use crate::membership::Membership;
use crate::replicas::Replicas;
use crate::upkeep::alarms::Alarms;
use crate::upkeep::degraded::Service;
use crate::upkeep::erasure::Eraser;
use crate::upkeep::scrub::Scrubber;
use crate::windows::Windows;

/// Handles of all parts of one host.
#[derive(Clone)]
pub struct Node {
    /// What requests and the other parts share.
    pub host: Host,
    /// The life cycle of its replicas.
    pub replicas: Replicas,
    /// Its scrubs.
    pub scrubber: Scrubber,
    /// Its erasures.
    pub eraser: Eraser,
    pub(crate) windows: Windows,
    pub(crate) membership: Membership,
    pub(crate) alarms: Alarms,
    pub(crate) service: Service,
}

impl Node {
    pub(crate) fn open(host: Host) -> Result<Self, FolderError> {
        let windows = Windows::new(host.clone());
        let replicas = Replicas::open(host.clone())?;
        let scrubber = Scrubber::new(host.clone());
        Ok(Self {
            membership: Membership::new(host.clone(), replicas.clone()),
            eraser: Eraser::new(host.clone(), replicas.clone(), windows.clone()),
            alarms: Alarms::new(host.clone(), replicas.clone(), scrubber.clone()),
            service: Service::default(),
            host,
            replicas,
            scrubber,
            windows,
        })
    }
}
