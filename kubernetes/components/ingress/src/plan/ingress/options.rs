//! What an Ingress's annotations ask for, before any other object is read.

use api_types::networking::Ingress;

use super::{
    annotations::{INVALID, NGINX, Note, Reach, Reader, UNSUPPORTED, has_twin},
    foreign::{self, Meaning},
    nginx::{self, Nginx},
    restrictions,
};
use crate::plan::{acme, owners::SHARED_WITH};

const SSL_REDIRECT: &str = "rudder.io/ssl-redirect";
/// The manifests directory and `rudder undelete` put these on objects of any kind.
const BOOKKEEPING: [&str; 2] = ["rudder.io/manifest", "rudder.io/undeleted-uid"];

#[derive(Default)]
pub struct Options<'a> {
    /// Present if the Ingress has nginx's semantics.
    pub nginx: Option<Box<Nginx<'a>>>,
    pub requires_https: bool,
    pub notes: Vec<Note>,
}

impl<'a> Options<'a> {
    pub fn read(ingress: &'a Ingress) -> Self {
        let mut options = Self::default();
        if nginx::applies_to(ingress) {
            let mut reader = Reader::new(ingress);
            let nginx = Nginx::read(&mut reader, ingress);
            options = Self { requires_https: nginx.requires_https, nginx: Some(nginx.into()), notes: reader.notes };
        }
        let has_login = options.nginx.as_ref().is_some_and(|nginx| nginx.access.has_authentication());
        for (key, value) in &ingress.metadata.annotations {
            let invalid = |cause| Meaning::Unhonoured(Note::new(INVALID, key.as_str(), cause, None));
            let meaning = match (key.as_str(), value.as_str()) {
                (SHARED_WITH | acme::SWITCH, _) | (SSL_REDIRECT, "false") => Meaning::Nothing,
                (SSL_REDIRECT, "true") => Meaning::RequiresHttps,
                (SSL_REDIRECT, _) => invalid("must be \"true\" or \"false\""),
                (key, _) if key.starts_with(NGINX) || BOOKKEEPING.contains(&key) => Meaning::Nothing,
                (key, value) => other_meaning(ingress, key, value, has_login),
            };
            match meaning {
                Meaning::RequiresHttps => options.requires_https = true,
                Meaning::Nothing => {}
                Meaning::Unhonoured(note) => options.notes.push(note),
            }
        }
        options
    }

    pub(crate) fn closes(&self) -> Option<Reach> {
        self.notes.iter().filter_map(|note| note.closes).max()
    }

    pub(crate) fn restricts(&self) -> bool {
        self.closes().is_some()
            || self.nginx.as_ref().is_some_and(|nginx| nginx.access.restricts() || nginx.snippets.restricts())
    }
}

/// Judges an annotation that has neither ingress-nginx's prefix nor a meaning to Rudder.
fn other_meaning(ingress: &Ingress, key: &str, value: &str, has_login: bool) -> Meaning {
    let suspect = restrictions::of_annotation(key, value, has_login);
    let intended = suspect.as_ref().and_then(|suspect| suspect.intended).map(|known| known.name);
    // Many charts repeat an annotation with ingress-nginx's former prefix.
    if key.strip_prefix("ingress.kubernetes.io/").into_iter().chain(intended).any(|name| has_twin(ingress, name, value))
    {
        return Meaning::Nothing;
    }
    match (suspect, foreign::meaning(key, value)) {
        (_, Meaning::Unhonoured(note)) if note.closes.is_some() && intended.is_none() => Meaning::Unhonoured(note),
        // `use-regex` may have the same wrong prefix, so the syntax of the paths is unknown.
        (Some(suspect), _) => {
            let reach = suspect.reach.max(Reach::ForeignPaths);
            Meaning::Unhonoured(Note::new(UNSUPPORTED, key, &suspect.cause(), Some(reach)))
        }
        _ if key.starts_with("rudder.io/") => {
            Meaning::Unhonoured(Note::new(INVALID, key, "is not an annotation of an Ingress", None))
        }
        (None, meaning) => meaning,
    }
}

/// Says why a Gateway API object with this annotation is not served, if the annotation may restrict access.
pub fn misplaced_restriction(key: &str, value: &str) -> Option<String> {
    let restricts = restrictions::of_annotation(key, value, false).is_some()
        || matches!(foreign::meaning(key, value), Meaning::Unhonoured(Note { closes: Some(_), .. }) if !key.starts_with(NGINX));
    restricts.then(|| format!("the annotation {key} may restrict access, and is not supported here"))
}

/// Returns a sentence for each annotation that Rudder's controller does not honour, with what follows from that.
///
/// It is empty for an Ingress whose annotations are all honoured or harmless. The Secrets and ConfigMaps that they
/// name are not checked.
pub fn unhonoured_annotations(ingress: &Ingress) -> Vec<String> {
    Options::read(ingress).notes.into_iter().map(|note| note.message).collect()
}
