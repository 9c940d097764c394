//! Calls for role requests and policy files. Responses are only displayed, so they are returned
//! without validation.

use coffer_core::access::{Names, Role, Verdict};
use coffer_core::id::ObjectId;
use coffer_proto::{api, v1};

use super::{CallError, Client, all_pages, invalid_response};
use crate::limits::PAGES_MAX;
pub(crate) use coffer_proto::v1::{AccessRequest, Effect, FactChange, PolicyPlan, Sample};

impl Client {
    /// Creates a role request. Returns the request and some of the identities that can approve it.
    pub(crate) async fn request_role(
        &self,
        role: Role,
        names: &Names,
        duration_secs: u64,
        reason: String,
    ) -> Result<(AccessRequest, Vec<String>), CallError> {
        let role = role.to_string();
        let names = names.to_string();
        let request = v1::CreateAccessRequest { role, names, duration_secs, reason };
        let response = self.call(api::requests::CREATE, request).await?;
        let created = response.request.ok_or_else(|| invalid_response("the request is missing"))?;
        Ok((created, response.approvers))
    }

    /// Lists all role requests that the caller can see.
    pub(crate) async fn requests(&self) -> Result<Vec<AccessRequest>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListAccessRequest { limit: 0, after };
            let page = self.call(api::requests::LIST, request).await?;
            Ok((page.requests, page.next))
        };
        all_pages("requests", fetch_page).await
    }

    pub(crate) async fn close_request(
        &self,
        id: ObjectId,
        verdict: Verdict,
    ) -> Result<AccessRequest, CallError> {
        let request = v1::CloseAccessRequest { id: id.to_string() };
        let method = match verdict {
            Verdict::Approved => api::requests::APPROVE,
            Verdict::Denied => api::requests::DENY,
            Verdict::Withdrawn => api::requests::WITHDRAW,
        };
        self.call(method, request).await
    }

    /// Exports the access policy, returning its scope and its statements. If the access rules
    /// change between two pages, the export starts over so that the result is consistent.
    pub(crate) async fn export_policy(
        &self,
        scope: &[Names],
    ) -> Result<(Vec<String>, Vec<String>), CallError> {
        let scope: Vec<_> = scope.iter().map(ToString::to_string).collect();
        let mut lines = Vec::new();
        let mut after = String::new();
        let mut index = None;
        for _ in 0..PAGES_MAX {
            let request = v1::ExportPolicyRequest { scope: scope.clone(), after };
            let page = self.call(api::policy::EXPORT, request).await?;
            if *index.get_or_insert(page.index) != page.index {
                (lines, after, index) = (Vec::new(), String::new(), None);
                continue;
            }
            lines.extend(page.lines);
            if page.next.is_empty() {
                return Ok((page.scope, lines));
            }
            after = page.next;
        }
        Err(invalid_response("the policy has too many pages"))
    }

    pub(crate) async fn plan_policy(&self, file: &str) -> Result<PolicyPlan, CallError> {
        let request = v1::PlanPolicyRequest { file: file.to_owned() };
        self.call(api::policy::PLAN, request).await
    }
}
