//! `secret ls` and `config ls`: list the matching objects by name, in natural sort order. The
//! columns are the same as in Docker Swarm, except that secrets have an extra `HELD BY` column.

use coffer_core::secret::Class;
use coffer_proto::v1;

use super::{expiry, holders, schedule};
use crate::args::ListArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, ID_COLUMN, Listing, Row, hidden, labels_cell, shown};
use crate::page::Page;
use crate::{clock, human, natural_order};

const SECRET_COLUMNS: &[Column] = &[
    ID_COLUMN.optional(),
    shown("Name", "NAME"),
    shown("CreatedAt", "CREATED").optional(),
    shown("UpdatedAt", "UPDATED"),
    shown("LastRotation", "LAST ROTATION").hide_if_empty().optional(),
    shown("NextRotation", "NEXT ROTATION").hide_if_empty(),
    hidden("Labels", "LABELS"),
    shown("Expires", "EXPIRES").hide_if_empty(),
    shown("HeldBy", "HELD BY"),
];

const CONFIG_COLUMNS: &[Column] = &[
    ID_COLUMN.optional(),
    shown("Name", "NAME"),
    shown("CreatedAt", "CREATED").optional(),
    shown("UpdatedAt", "UPDATED"),
    hidden("Labels", "LABELS"),
];

/// Lists the secrets or configs that match the filters.
pub(super) async fn list(
    host: &Host,
    class: Class,
    filters: Vec<(String, String)>,
    args: &ListArgs,
) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let mut secrets = Client::connect(host).await?.list_secrets(class, filters).await?;
    secrets.sort_by(|a, b| natural_order::compare(&a.spec().name, &b.spec().name));
    let summaries: Vec<_> =
        secrets.iter().map(|secret| holders::short_cell(&secret.holders)).collect();
    let mut listing = listing(class, secrets, clock::now_ns());

    // On a terminal, a summary replaces the full list of holders in the last column.
    if class.is_secret() && format == Format::Table && Page::for_stdout().width().is_some() {
        let last_cells = listing.rows.iter_mut().filter_map(|row| row.cells.last_mut());
        last_cells.zip(summaries).for_each(|(cell, summary)| *cell = summary);
    }
    listing.print_unwrapped(&format)
}

fn listing(class: Class, secrets: Vec<v1::Secret>, now: i64) -> Listing {
    let columns = match class {
        Class::Secret => SECRET_COLUMNS,
        Class::Config => CONFIG_COLUMNS,
    };
    Listing { columns, rows: secrets.into_iter().map(|secret| row(class, secret, now)).collect() }
}

fn row(class: Class, secret: v1::Secret, now: i64) -> Row {
    let spec = secret.spec.unwrap_or_default();
    let times = [secret.created_at, secret.updated_at];
    let mut cells = vec![secret.id, spec.name];
    cells.extend(times.map(|timestamp| human::age(now, timestamp)));
    if class == Class::Secret {
        cells.extend(secret.rotation.map_or_default(|status| schedule::cells(&status, now)));
    }
    cells.push(labels_cell(&spec.labels));
    if class == Class::Secret {
        cells.push(expiry::table_cell(secret.expiry, now));
        cells.push(holders::table_cell(&secret.holders));
    }
    Row { cells, labels: spec.labels, mark: "" }
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::Holder;

    use super::*;

    #[test]
    fn rows_show_ages_and_class_specific_columns() {
        let timestamp = 1_795_206_672_518_797_996;
        for (class, expected) in [
            (
                Class::Secret,
                "ID        NAME      CREATED          UPDATED         HELD BY\n\
                 i         n         16 seconds ago   3 seconds ago   3: web (2)\n",
            ),
            (
                Class::Config,
                "ID        NAME      CREATED          UPDATED\n\
                 i         n         16 seconds ago   3 seconds ago\n",
            ),
        ] {
            let id = "i".to_owned();
            let updated_at = timestamp + 13_000_000_000;
            let spec = Some(v1::SecretSpec { name: "n".to_owned(), ..Default::default() });
            let holders = vec![Holder {
                version: 3,
                service: "web".to_owned(),
                tasks: 2,
                ..Holder::default()
            }];
            let secret = v1::Secret {
                id,
                created_at: timestamp,
                updated_at,
                spec,
                holders,
                ..Default::default()
            };
            let table =
                listing(class, vec![secret], timestamp + 16_000_000_000).render(&Format::Table);
            assert_eq!(table, Ok(expected.to_owned()), "{class}");
        }
    }
}
