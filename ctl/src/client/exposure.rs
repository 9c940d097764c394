//! Calls for exposure reports and cases. They return the protobuf messages unchanged.

use coffer_proto::{api, v1};

use super::streams::ResponseStream;
use super::{CallError, Client, all_pages};
use crate::limits::VERIFY_DEADLINE;

pub(crate) use v1::change_case_request::Change;
pub(crate) use v1::{ChangeCaseRequest, ExposureItem as Item, ExposureResponse as Report};

impl Client {
    /// Returns a report with all of its items.
    pub(crate) async fn exposure(
        &self,
        subject: &str,
        since: Option<i64>,
        with_reads: bool,
    ) -> Result<Report, CallError> {
        let request = v1::ExposureRequest { subject: subject.to_owned(), since, with_reads };
        let stream = self
            .request_within(VERIFY_DEADLINE, self.stream(api::policy::EXPOSURE, request))
            .await?;
        let mut stream = ResponseStream::new(&self.host, stream, false, Ok);
        let mut report = stream.changed().await?;
        while let Some(page) = stream.next().await? {
            report.items.extend(page.items);
        }
        Ok(report)
    }

    pub(crate) async fn cases(&self) -> Result<Vec<v1::ExposureCase>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListAccessRequest { limit: 0, after };
            let page = self.call(api::policy::LIST_CASES, request).await?;
            Ok((page.cases, page.next))
        };
        all_pages("cases", fetch_page).await
    }

    pub(crate) async fn change_case(
        &self,
        request: ChangeCaseRequest,
    ) -> Result<v1::ChangeCaseResponse, CallError> {
        self.call_within(VERIFY_DEADLINE, api::policy::CHANGE_CASE, request).await
    }
}
