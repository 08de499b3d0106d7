//! Runs the code of a simulated thread on a stack of its own, so that it can wait in the middle of a
//! plain function while the run's only real thread continues with other tasks.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use generator::{Generator, Gn};

const STACK_WORDS: usize = 64 << 10;

type Stack = Generator<'static, (), ()>;

thread_local! {
    /// Wakes the task of the running coroutine. `None` outside of one, and in one that has to end.
    static WAKER: RefCell<Option<Waker>> = const { RefCell::new(None) };
    static HELD_LOCKS: Cell<usize> = const { Cell::new(0) };
    /// Mapping a stack takes longer than most of the work that runs on it.
    static SPARE_STACKS: RefCell<Vec<Stack>> = const { RefCell::new(Vec::new()) };
}

/// Starts `work`, which continues whether or not anybody waits for it.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) {
    // As on a real thread, a panic goes to the hook and ends only this work.
    let work = move || drop(catch_unwind(AssertUnwindSafe(work)));
    tokio::spawn(async move {
        let stack = match SPARE_STACKS.with_borrow_mut(Vec::pop) {
            Some(mut stack) => {
                stack.init_code(work);
                stack
            }
            None => Gn::new_opt(STACK_WORDS, work),
        };
        Coroutine(Some(stack)).await;
    });
}

struct Coroutine(Option<Stack>);

impl Future for Coroutine {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        WAKER.set(Some(context.waker().clone()));
        self.0.as_mut().and_then(Stack::resume);
        WAKER.set(None);
        let Some(stack) = self.0.take_if(|it| it.is_done()) else { return Poll::Pending };
        SPARE_STACKS.with_borrow_mut(|it| it.push(stack));
        Poll::Ready(())
    }
}

impl Drop for Coroutine {
    /// The run is over. Without a waker, [`block_on`] unwinds the stack, which frees what it owns.
    fn drop(&mut self) {
        self.0.as_mut().and_then(Stack::resume);
    }
}

/// Whether the caller is a coroutine that holds no lock. A task that waited for such a lock would
/// stop the whole run.
pub(super) fn may_block() -> bool {
    HELD_LOCKS.get() == 0
        && WAKER.try_with(|it| it.borrow().is_some()).unwrap_or(false)
        && !std::thread::panicking()
}

pub(super) fn count_held_locks(change: isize) {
    HELD_LOCKS.set(HELD_LOCKS.get().saturating_add_signed(change));
}

/// Lets the calling coroutine wait for a future.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        let Some(waker) = WAKER.with_borrow(Clone::clone) else { resume_unwind(Box::new(())) };
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        #[allow(deprecated, reason = "its successor needs a handle that no caller has")]
        generator::yield_with(());
    }
}
