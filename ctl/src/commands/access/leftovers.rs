//! `coffer access leftovers`, whose list also follows the removal of an identity or a token.

use crate::args::ListArgs;
use crate::client::Client;
use crate::commands::cert::plain_row;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, shown};
use crate::out;

const COLUMNS: &[Column] = &[shown("Item", "ITEM"), shown("Remedy", "TO REMOVE IT")];

pub(super) async fn list(host: &Host, name: &str, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let leftovers = Client::connect(host).await?.leftovers(name).await?;
    let rows =
        leftovers.into_iter().map(|leftover| plain_row(vec![leftover.item, leftover.remedy]));
    Listing { columns: COLUMNS, rows: rows.collect() }.print(&format)
}

/// Prints what an identity leaves behind. Call this once its access is cut, so that it
/// cannot add anything afterward.
pub(super) async fn report(client: &Client, name: &str) -> std::io::Result<()> {
    let Ok(leftovers) = client.leftovers(name).await else {
        return out::progress(format_args!(
            "Cannot list what {name} leaves behind. An admin should run: coffer access leftovers {name}"
        ));
    };
    if !leftovers.is_empty() {
        out::progress(format_args!(
            "{name}, or someone with access from {name}, created or changed these. Review them:"
        ))?;
    }
    leftovers.iter().try_for_each(|leftover| {
        out::progress(format_args!(
            "  {}\n      {}",
            out::printable(&leftover.item),
            out::printable(&leftover.remedy)
        ))
    })
}
