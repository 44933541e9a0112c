//! Ends long computations early, when their result is no longer wanted or they have used up their time.
//!
//! Validation and patches ask [`is_requested`] in their loops, and fail if it is. Outside [`when`], it never is.

use std::cell::RefCell;

type Condition = Box<dyn Fn() -> bool>;

thread_local! {
    static CONDITION: RefCell<Option<Condition>> = const { RefCell::new(None) };
}

/// Runs `work` on this thread, and interrupts it when `condition` holds. Once it holds, it must keep holding.
pub fn when<T>(condition: impl Fn() -> bool + 'static, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Condition>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CONDITION.set(self.0.take());
        }
    }
    let _restore = Restore(CONDITION.replace(Some(Box::new(condition))));
    work()
}

/// Whether the current computation should fail now. This may cost a system call, and no result that depends on it may
/// be cached.
pub fn is_requested() -> bool {
    CONDITION.with_borrow(|condition| condition.as_ref().is_some_and(|condition| condition()))
}
