//! One-time links, and the random tokens that the console recognizes a browser by.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

const LIFETIME: Duration = Duration::from_mins(1);
/// The number of links that are remembered. Only the console's own user can create one.
const LINKS_MAX: usize = 64;

/// Random bytes in hexadecimal.
pub(crate) struct Token(Zeroizing<String>);

impl Token {
    pub(crate) fn new(random: &[u8]) -> Self {
        Self(Zeroizing::new(HEXLOWER.encode(random)))
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    /// Compares the token with `other` in constant time. Only the length can leak.
    pub(crate) fn equals(&self, other: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(other).into()
    }
}

/// How a link reaches the browser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Terminal,
    /// Other users can read a browser's command line for as long as it runs. Such a link is
    /// forgotten when it expires, or they could stop the console with it at any time.
    CommandLine,
}

/// The result of opening a link.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Redemption {
    First,
    /// The browser that used the link has opened it again.
    Repeated,
    /// Two clients have used the link, and the first may have stolen it.
    Contested,
    Invalid,
}

struct Link {
    code: Token,
    delivery: Delivery,
    created: Instant,
    /// The cookie that identifies the browser that used the link.
    receipt: Option<Token>,
}

#[derive(Default)]
pub(crate) struct Links(VecDeque<Link>);

impl Links {
    pub(crate) fn add(&mut self, code: Token, delivery: Delivery, now: Instant) {
        self.0.push_front(Link { code, delivery, created: now, receipt: None });
        self.0.truncate(LINKS_MAX);
    }

    /// Uses a link. The first use stores `receipt`, which later requests must present.
    pub(crate) fn redeem(
        &mut self,
        code: &str,
        receipt: Token,
        is_presented: impl FnOnce(&Token) -> bool,
        now: Instant,
    ) -> Redemption {
        let link = self.0.iter_mut().find(|link| link.code.equals(code.as_bytes()));
        let Some(link) = link else { return Redemption::Invalid };
        let is_expired = now.duration_since(link.created) >= LIFETIME;
        // A thief could plant their receipt in the user's browser from another local port.
        let is_private = link.delivery == Delivery::Terminal;
        match link.receipt.as_ref().map(|receipt| is_private && is_presented(receipt)) {
            Some(true) => Redemption::Repeated,
            Some(false) if !is_expired || is_private => Redemption::Contested,
            None if !is_expired => {
                link.receipt = Some(receipt);
                Redemption::First
            }
            Some(false) | None => Redemption::Invalid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Delivery::{CommandLine, Terminal};
    use super::Redemption::{Contested, First, Invalid, Repeated};
    use super::*;

    static_assertions::assert_not_impl_any!(Token: std::fmt::Debug, Clone, PartialEq);

    #[test]
    fn a_link_works_once_within_a_minute() {
        for (delivery, uses) in [
            (Terminal, [(60, false, Invalid), (61, false, Invalid)]),
            (Terminal, [(59, false, First), (59, true, Repeated)]),
            (Terminal, [(0, false, First), (600, false, Contested)]),
            (CommandLine, [(0, false, First), (59, false, Contested)]),
            (CommandLine, [(0, false, First), (1, true, Contested)]),
            (CommandLine, [(0, false, First), (60, false, Invalid)]),
        ] {
            let mut links = Links::default();
            let start = Instant::now();
            links.add(Token::new(&[1]), delivery, start);
            for (secs, has_receipt, expected) in uses {
                let now = start + Duration::from_secs(secs);
                let result = links.redeem("01", Token::new(&[2]), |_| has_receipt, now);
                assert_eq!(result, expected, "{delivery:?} after {secs} s");
            }
        }
    }
}
