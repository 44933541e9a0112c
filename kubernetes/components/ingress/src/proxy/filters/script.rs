//! Runs a [`config::Script`] as nginx's rewrite module does.

use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};

use super::{Exchange, Reply, TextMatch, rewrite};
use crate::{
    config::{self, Piece, Template, Then},
    pattern::{Allowance, Pattern},
};

/// The longest path and query that a rewrite may produce. Repeated rewrites could otherwise grow it exponentially.
const MAX_TARGET: usize = 65_000;

pub struct Script {
    steps: Vec<Step>,
    content_type: Option<HeaderValue>,
}

enum Step {
    Rewrite { pattern: Pattern, to: Template, then: Then },
    Return { status: StatusCode, text: Template },
    Break,
    If { subject: Piece, expected: Option<TextMatch>, is_negated: bool, steps: Vec<Step> },
}

/// Where a request goes after a script that has not answered it.
#[derive(Clone, Copy, PartialEq)]
pub enum Next {
    SameRoute,
    /// The path has changed, and selects a route again.
    NewRoute,
}

impl Script {
    pub fn new(config: &config::Script) -> Option<Self> {
        let content_type = config.content_type.as_deref().map(str::parse).transpose().ok()?;
        Some(Self { steps: Step::all(&config.steps)?, content_type })
    }

    pub fn run(&self, exchange: &mut Exchange<'_>, allowance: &mut Allowance) -> Result<Next, Reply> {
        let mut next = Next::SameRoute;
        let ended = self.run_steps(&self.steps, exchange, allowance, &mut next)?;
        Ok(ended.unwrap_or(next))
    }

    /// Returns a value if a step has ended the script. `next` is what holds if none does.
    fn run_steps(
        &self,
        steps: &[Step],
        exchange: &mut Exchange<'_>,
        allowance: &mut Allowance,
        next: &mut Next,
    ) -> Result<Option<Next>, Reply> {
        for step in steps {
            match step {
                Step::Rewrite { pattern, to, then } => {
                    if !exchange.capture(pattern, &Piece::Path, allowance)? {
                        continue;
                    }
                    let url = rewrite::replacement(exchange, to)?;
                    if url.len() > MAX_TARGET {
                        return Err(Reply::error(StatusCode::URI_TOO_LONG, "the rewritten path is too long"));
                    }
                    if let Then::Redirect(status) = then {
                        return Err(Reply::redirect(StatusCode::from_u16(*status).unwrap_or(StatusCode::FOUND), url));
                    }
                    exchange.rewrite(rewrite::checked(rewrite::with_leading_slash(url))?)?;
                    match then {
                        Then::Last => return Ok(Some(Next::NewRoute)),
                        Then::Break => return Ok(Some(Next::SameRoute)),
                        _ => *next = Next::NewRoute,
                    }
                }
                Step::Return { status, text } => return Err(self.reply(*status, text, exchange)?),
                Step::Break => return Ok(Some(Next::SameRoute)),
                Step::If { subject, expected, is_negated, steps } => {
                    let matches = match expected {
                        None => !matches!(*exchange.part(subject)?, [] | [b'0']),
                        Some(TextMatch::Exact(text)) => *exchange.part(subject)? == *text.as_bytes(),
                        Some(TextMatch::Pattern(pattern)) => exchange.capture(pattern, subject, allowance)?,
                    };
                    if matches != *is_negated
                        && let Some(ended) = self.run_steps(steps, exchange, allowance, next)?
                    {
                        return Ok(Some(ended));
                    }
                }
            }
        }
        Ok(None)
    }

    fn reply(&self, status: StatusCode, text: &Template, exchange: &Exchange<'_>) -> Result<Reply, Reply> {
        Ok(match status.as_u16() {
            301 | 302 | 303 | 307 | 308 => Reply::redirect(status, exchange.url(text)?),
            204 | 304 => Reply::empty(status),
            400.. if text.is_empty() => Reply::error(status, "a rule of the site refuses this request"),
            _ => Reply {
                status,
                headers: Vec::from_iter(self.content_type.clone().map(|value| (CONTENT_TYPE, value))),
                body: exchange.text(text)?.into(),
            },
        })
    }
}

impl Step {
    fn all(steps: &[config::Step]) -> Option<Vec<Self>> {
        steps.iter().map(Self::new).collect()
    }

    fn new(config: &config::Step) -> Option<Self> {
        Some(match config {
            config::Step::Rewrite { pattern, to, then } => {
                Self::Rewrite { pattern: Pattern::new(pattern).ok()?, to: to.clone(), then: *then }
            }
            config::Step::Return { status, text } => {
                let status = StatusCode::from_u16(*status).ok().filter(|status| !status.is_informational())?;
                Self::Return { status, text: text.clone() }
            }
            config::Step::Break => Self::Break,
            config::Step::If { subject, expected, is_negated, steps } => Self::If {
                subject: subject.clone(),
                expected: match expected {
                    Some(expected) => Some(TextMatch::new(expected)?),
                    None => None,
                },
                is_negated: *is_negated,
                steps: Self::all(steps)?,
            },
        })
    }
}
