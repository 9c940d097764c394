//! Checks orders against their key and profile, and looks up the certificates that clients name.

use std::ops::Range;

use coffer_pki::acme::{Identifier, NewOrder, Problem, ProblemKind, parse_certificate_id};
use coffer_pki::workload::{Name, Serial, Summary};

use crate::acme::{Account, ExternalKey, Order};
use crate::state::State;
use crate::time::Timestamp;
use crate::words::truncated_list;
use crate::workload::{CertificateRequest, Record, Requester};

/// The number of rejected identifiers, and of allowed patterns, that an error lists.
const NAMES_SHOWN: usize = 10;

impl State {
    /// Returns the period in which a certificate should be renewed (RFC 9773).
    pub fn acme_renewal_window(&self, certificate_id: &str) -> Result<Range<u64>, Problem> {
        let record = self.acme_certificate(certificate_id).ok_or_else(Problem::not_found)?;
        Ok(self.workload.renewal_window(record))
    }

    /// Translates an order to a request that both the account's key and its profile allow.
    pub(super) fn acme_request(
        &self,
        account: &Account,
        order: &NewOrder,
        now: Timestamp,
    ) -> Result<CertificateRequest, Problem> {
        let key = self.acme_key_of(account, now)?;

        // The key decides the profile. An order may name it, but cannot choose another.
        let profile_name = &key.spec.profile;
        let is_allowed = order.profile.as_ref().is_none_or(|requested| requested == profile_name);
        let Some(profile) = self.workload.profile(profile_name).ok().filter(|_| is_allowed) else {
            let detail = format!("this account can only use profile {profile_name}");
            return Err(ProblemKind::InvalidProfile.with_detail(detail));
        };

        let mut request = key.request(account.id, allowed_names(&key, &order.identifiers)?);
        // An order cannot specify a key usage, so it gets every usage that the profile allows.
        request.usage = Some(profile.usage());
        profile
            .check_request(&request)
            .map_err(|refusal| ProblemKind::RejectedIdentifier.with_detail(refusal.text))?;

        // Check the lifetime separately, because ACME reports it as a different kind of problem.
        if let Some(end_secs) = order.not_after_secs {
            request.ttl_secs = Some(end_secs.saturating_sub(now.secs()));
            profile.check_request(&request).map_err(|refusal| {
                ProblemKind::Malformed.with_detail(format!("invalid notAfter: {refusal}"))
            })?;
        }

        if let Some(id) = &order.replaces {
            request.replaces = self.replaced_serial(id, &request)?;
        }

        Ok(request)
    }

    /// Like `acme_request`, but for an order that is about to be finalized.
    pub(super) fn final_request(
        &self,
        account: &Account,
        order: &Order,
        now: Timestamp,
    ) -> Result<CertificateRequest, Problem> {
        if !order.is_ready() {
            let detail = format!("this order is already {}", order.status());
            return Err(ProblemKind::OrderNotReady.with_detail(detail));
        }
        self.acme_request(account, &order.contents, now)
    }

    /// Rejects a certificate that differs from what the order may get now.
    pub(super) fn require_matches_order(
        &self,
        account: &Account,
        order: &Order,
        record: &Record,
        now: Timestamp,
    ) -> Result<(), Problem> {
        let allowed = self.final_request(account, order, now)?;
        let ttl_secs = record.request.ttl_secs;
        if record.request != (CertificateRequest { ttl_secs, ..allowed }) {
            return Err(
                ProblemKind::Unauthorized.with_detail("the certificate differs from the order")
            );
        }
        if order.contents.not_after_secs.is_some_and(|secs| secs != record.expiry_secs) {
            return Err(
                ProblemKind::Malformed.with_detail("invalid notAfter: the CA expires earlier")
            );
        }
        Ok(())
    }

    /// Returns the certificate that a request replaces. An unknown one is ignored, so that a client
    /// can renew a certificate whose record has expired or is missing from a restored backup.
    fn replaced_serial(
        &self,
        id: &str,
        new: &CertificateRequest,
    ) -> Result<Option<Serial>, Problem> {
        let Some(old) = self.acme_certificate(id) else { return Ok(None) };
        let (kind, reason) = if old.request.requester != new.requester {
            (ProblemKind::Unauthorized, "belongs to another account")
        } else if !old.request.names.iter().any(|name| new.names.contains(name)) {
            (ProblemKind::Malformed, "has no name in common with this order")
        } else if old.is_replaced {
            (ProblemKind::AlreadyReplaced, "has already been replaced")
        } else {
            return Ok(Some(old.serial));
        };
        Err(kind.with_detail(format!("the certificate in 'replaces' {reason}")))
    }

    fn acme_certificate(&self, id: &str) -> Option<&Record> {
        let (key_id, serial) = parse_certificate_id(id)?;
        let record = self.acme_record(serial)?;
        // The CA is gone after a root rotation, which is when clients most need to renew.
        let issuer = self.workload.authority.as_ref()?.ca(record.issuer);
        let issuer = issuer.and_then(|ca| Summary::from_pem(&ca.certificate));
        issuer.is_none_or(|issuer| issuer.key_id == key_id).then_some(record)
    }

    /// Returns a certificate's record if it was issued over ACME.
    pub(super) fn acme_record(&self, serial: Serial) -> Option<&Record> {
        let record = self.workload.certificate(serial)?;
        matches!(record.request.requester, Requester::Acme { .. }).then_some(record)
    }
}

/// Returns the distinct names of an order, provided that the key allows all of them. Otherwise the
/// error has a subproblem for each rejected identifier, up to [`NAMES_SHOWN`] of them.
fn allowed_names(key: &ExternalKey, identifiers: &[Identifier]) -> Result<Vec<Name>, Problem> {
    let mut names = Vec::new();
    let mut subproblems = Vec::new();

    for identifier in identifiers {
        let problem = match identifier.name() {
            Ok(name) if names.contains(&name) => continue,
            Ok(name) if key.spec.allows(&name) => {
                names.push(name);
                continue;
            }
            // The order is refused anyway, and the error is long enough.
            _ if subproblems.len() == NAMES_SHOWN => break,
            Ok(_) => ProblemKind::RejectedIdentifier.with_detail(format!(
                "the external account key allows only {}",
                truncated_list(&key.spec.names(), NAMES_SHOWN)
            )),
            Err(problem) => problem,
        };
        subproblems.push((identifier.clone(), problem));
    }

    // Repeat the first problem in the summary, for clients that do not show subproblems.
    let Some((Identifier { value, .. }, first)) = subproblems.first() else { return Ok(names) };
    let summary =
        first.kind.with_detail(format!("cannot issue a certificate for {value}: {first}"));
    Err(Problem { subproblems, ..summary })
}
