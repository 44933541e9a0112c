//! The pages `/metrics/NAME` that a server offers for other components of its process.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::BoxError;

type Render = Arc<dyn Fn() -> BoxFuture<'static, Result<String, BoxError>> + Send + Sync>;

/// Clones share their pages. The server that has them authenticates and authorizes the requests.
#[derive(Clone, Default)]
pub struct Pages(Arc<Mutex<BTreeMap<&'static str, Render>>>);

/// Removes its page when it is dropped.
#[must_use]
pub struct Registration {
    pages: Pages,
    name: &'static str,
    render: Render,
}

impl Pages {
    /// Adds or replaces a page. `render` returns Prometheus's text format.
    pub fn register<F>(&self, name: &'static str, render: impl Fn() -> F + Send + Sync + 'static) -> Registration
    where
        F: Future<Output = Result<String, BoxError>> + Send + 'static,
    {
        let render: Render = Arc::new(move || Box::pin(render()));
        self.0.lock().insert(name, render.clone());
        Registration { pages: self.clone(), name, render }
    }

    /// Returns `None` if there is no such page.
    pub async fn render(&self, name: &str) -> Option<Result<String, BoxError>> {
        let render = self.0.lock().get(name)?.clone();
        Some(render().await)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut pages = self.pages.0.lock();
        // A restarted component may have registered its new page already.
        if pages.get(self.name).is_some_and(|render| Arc::ptr_eq(render, &self.render)) {
            pages.remove(self.name);
        }
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_page_lasts_as_long_as_its_latest_registration() {
        let pages = Pages::default();
        let old = pages.register("a", || async { Ok("old".to_owned()) });
        let new = pages.register("a", || async { Ok("new".to_owned()) });
        drop(old);
        assert_eq!(pages.render("a").await.unwrap().unwrap(), "new");
        drop(new);
        assert!(pages.render("a").await.is_none());
    }
}
