//! Lets a node detect that its parent process, such as the demo or a test, has exited.
//!
//! The node's standard input is a pipe. The parent holds the write end and never writes to it. The kernel closes that end
//! when the parent exits, even after SIGKILL. The node then reads end-of-file and stops as it would after SIGTERM.

use std::io::{Read as _, stdin};

use tokio::sync::oneshot;

/// Returns when standard input reaches end-of-file or cannot be read.
///
/// The read runs on a detached thread, so that it cannot block the runtime's shutdown.
pub(crate) async fn parent_gone() {
    let (tell, told) = oneshot::channel::<()>();
    let watch = move || {
        let mut rest = [0; 64];
        while stdin().read(&mut rest).is_ok_and(|read| read > 0) {}
        drop(tell);
    };
    if std::thread::Builder::new()
        .name("hansa-lifeline".to_owned())
        .spawn(watch)
        .is_err()
    {
        // Without the thread, the node could outlive its parent, so stop it now.
        return;
    }
    // The thread signals by dropping the sender, which makes this return an error.
    let _ = told.await;
}
