//! Tensors that are written once and then kept, such as those of an adapter. Their memory is
//! mostly new to the process, so that page faults take longer than writing it.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Tensor;
use super::slices::{allocate_with, tensor, view};
use super::transpose::write_transpose;
use crate::Result;
use crate::memory::prefault;

/// Returns an f32 tensor on the CPU. `write` must set all elements, whose values are unspecified before.
///
/// # Errors
/// Those of `write`.
pub fn load_tensor(
    shape: &[usize],
    write: impl FnOnce(&mut [f32]) -> Result<()>,
) -> Result<Tensor> {
    let (elements, written) =
        allocate_with(shape.iter().product(), |out: &mut [f32]| load_part(out, write));
    written?;
    tensor(elements, shape)
}

/// Lets `write` fill a part of such a tensor, after one request for its pages.
///
/// # Errors
/// Those of `write`.
pub fn load_part(out: &mut [f32], write: impl FnOnce(&mut [f32]) -> Result<()>) -> Result<()> {
    prefault(out);
    write(out)
}

/// Returns `scale · xᵀ`, contiguous, on the CPU: `[rows, columns]` gives `[columns, rows]`.
///
/// # Errors
/// If `x` is not a contiguous f32 matrix.
pub fn load_transposed(x: &Tensor, scale: f32) -> Result<Tensor> {
    let ((rows, columns), elements) = (x.dims2()?, view(x)?);
    load_tensor(&[columns, rows], |out| {
        write_transpose(out, &elements, [rows, columns], scale);
        Ok(())
    })
}

/// Runs tasks of the pool until `loader` has ended, if the calling thread belongs to the pool. A plain
/// wait would leave one core idle.
pub fn help_loader<T>(loader: &JoinHandle<T>) {
    while !loader.is_finished() {
        match rayon::yield_now() {
            Some(rayon::Yield::Executed) => {}
            Some(rayon::Yield::Idle) => thread::sleep(Duration::from_micros(100)),
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    #[test]
    fn a_waiting_thread_of_the_pool_runs_the_tasks_of_the_loader() {
        let pool = Arc::new(rayon::ThreadPoolBuilder::new().num_threads(1).build().unwrap());
        let shared = Arc::clone(&pool);
        let loaded = pool.install(|| {
            let loader = thread::spawn(move || {
                let (sender, receiver) = mpsc::channel();
                shared.spawn(move || sender.send(7).unwrap_or_default());
                receiver.recv_timeout(Duration::from_secs(30))
            });
            help_loader(&loader);
            loader.join().unwrap()
        });
        assert_eq!(loaded, Ok(7));
    }
}
