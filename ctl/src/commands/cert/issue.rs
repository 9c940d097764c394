//! `coffer cert issue` and `coffer cert sign`.

use std::path::Path;

use coffer_pki::workload::{CSR_BYTES_MAX, NewKey, Summary};
use coffer_proto::v1::{Cert, SignCertRequest, SignCertResponse};

use super::files::Destination;
use super::records::CertDetails;
use super::{format_relative_time, read_public, timestamp};
use crate::args::JsonArgs;
use crate::args::cert::{CertRequestArgs, IssueArgs};
use crate::client::{CallError, Client};
use crate::exit::Failure;
use crate::host::Host;
use crate::page::{Page, Tone};
use crate::{out, random};

/// Generates a key here, has the cluster certify it, and saves both.
pub(super) async fn issue(host: &Host, args: IssueArgs) -> Result<(), Failure> {
    let destination = Destination::prepare(&args.output, args.force)?;
    let generated = NewKey::generate(args.key, &random::source())?;
    let (cert, response) = request(host, generated.csr.into_bytes(), args.request).await?;

    // Never replace working files with a certificate that does not fit the key.
    if Summary::from_pem(&response.chain).is_none_or(|leaf| leaf.key != generated.public.digest()) {
        return Err(CallError::InvalidResponse("the certificate's key differs".to_owned()).into());
    }
    destination.write(&response.chain, &generated.key.expose_pem(), &response.roots)?;

    if args.quiet {
        return Ok(out::line(cert.serial)?);
    }
    if args.format.is_json() {
        return print_json(cert, response);
    }

    let expires =
        format!("{} ({})", timestamp(cert.expires_at), format_relative_time(cert.expires_at));
    // This is a shell pattern for the four files, not a real path.
    let files = args.output.join("{cert,key,both,ca}.pem");
    let mut page = Page::for_stdout();
    page.entry(Tone::Plain, "Serial:  ", &cert.serial);
    page.entry(Tone::Plain, "Names:   ", &cert.names.join(", "));
    page.entry(Tone::Plain, "Expires: ", &expires);
    page.entry(Tone::Plain, "Files:   ", &files.to_string_lossy());
    Ok(page.print()?)
}

pub(super) async fn sign(
    host: &Host,
    file: &Path,
    args: CertRequestArgs,
    format: JsonArgs,
) -> Result<(), Failure> {
    let (cert, response) = request(host, read_public(file, CSR_BYTES_MAX)?, args).await?;
    if format.is_json() { print_json(cert, response) } else { Ok(out::text(response.chain)?) }
}

async fn request(
    host: &Host,
    csr: Vec<u8>,
    args: CertRequestArgs,
) -> Result<(Cert, SignCertResponse), CallError> {
    let request = SignCertRequest {
        profile: args.profile,
        csr,
        names: args.names,
        service: args.service.unwrap_or_default(),
        ttl_secs: args.ttl,
        usage: args.usage.unwrap_or_default(),
        fit_to_profile: false,
    };
    let (cert, response) = Client::connect(host).await?.sign_cert(request).await?;
    if response.is_shortened {
        out::error_line(format_args!(
            "Warning: the certificate expires early, at {}, because its CA does. See 'coffer cert ca'.",
            timestamp(cert.expires_at)
        ));
    }
    Ok((cert, response))
}

fn print_json(cert: Cert, response: SignCertResponse) -> Result<(), Failure> {
    let mut fields = serde_json::to_value(CertDetails::from(cert))?;
    fields["Chain"] = response.chain.into();
    fields["Roots"] = response.roots.into();
    Ok(out::line(fields)?)
}
