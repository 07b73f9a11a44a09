//! Certificates, the security mode and the audit log.

use std::sync::atomic::Ordering;

use godwit_tls::Certificate;

use super::families::Families;
use crate::host::Host;

pub(super) fn collect(host: &Host, into: &mut Families) {
    let (security, rights) = (host.security(), host.security().rights());
    let certificates = security.certificates.as_ref();
    let credentials = certificates.map(|files| files.current().credentials.clone());
    let own = credentials
        .iter()
        .flat_map(|held| held.chain())
        .map(Certificate::expires_s)
        .min();
    let ca = credentials
        .iter()
        .flat_map(|held| held.authorities())
        .map(Certificate::expires_s)
        .min();
    for (certificate, expires_s) in [("host", own), ("ca", ca)] {
        into.gauge(
            "godwit_certificate_expiry_timestamp_seconds",
            "When this host's certificate, or the first of its CAs, expires; 0 without TLS.",
            &[("certificate", certificate)],
            expires_s.unwrap_or(0) as f64,
        );
    }
    let plaintext = certificates.map_or(host.connections().counts().open, |_| {
        security.connections.plaintext_count()
    });
    let has_failed = certificates.is_some_and(|files| files.has_failed.load(Ordering::Relaxed));
    for (name, help, value) in [
        (
            "godwit_certificate_reload_failed",
            "1 while the certificate files are unusable and earlier ones are in use.",
            u64::from(has_failed),
        ),
        (
            "godwit_security_mode",
            "0 off, 1 prefer, 2 observe, 3 require.",
            rights.auth.mode as u64,
        ),
        (
            "godwit_auth_revision",
            "The revision of users and roles that this host enforces.",
            rights.auth.revision,
        ),
        (
            "godwit_connections_plaintext",
            "Open inbound connections without TLS, except those for metrics and the console.",
            plaintext as u64,
        ),
    ] {
        into.gauge(name, help, &[], value as f64);
    }
    for (event, count) in security.audit.counts() {
        into.counter(
            "godwit_audit_events_total",
            "Changes, logins and refusals, by event.",
            &[("event", event)],
            count as f64,
        );
    }
    into.counter(
        "godwit_audit_dropped_total",
        "Audit records that could not be written.",
        &[],
        security.audit.dropped() as f64,
    );
}
