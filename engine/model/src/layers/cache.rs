//! Keys and values of earlier tokens, so that each new token is computed alone.

use fleetune_compute::tensor::Tensor;

use crate::Result;

/// Keys and values of a sequence for every block of a model. They are on the model's device.
///
/// Buffers grow by doubling and new tokens are written in place, so a token copies only its own
/// keys and values.
#[derive(Debug, Default)]
pub struct KvCache {
    blocks: Vec<Option<[Rows; 2]>>,
    len: usize,
}

/// Rows at the beginning of a larger buffer.
#[derive(Debug)]
struct Rows {
    /// `[capacity, width]`.
    buffer: Tensor,
    len: usize,
    /// Rows that a window has left behind and that were dropped.
    dropped: usize,
}

/// Capacity of a new buffer in tokens.
const CAPACITY_MIN: usize = 64;

impl KvCache {
    /// Creates an empty cache for a new sequence.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of cached tokens.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all tokens after the first `tokens`. Clears the cache if a sliding window has dropped
    /// keys that the next token would need. Returns the number of tokens left.
    pub fn truncate(&mut self, tokens: usize) -> usize {
        let tokens = tokens.min(self.len);
        let mut rows = self.blocks.iter().flatten().flatten();
        if tokens < self.len && rows.any(|rows| rows.dropped > 0) {
            *self = Self::default();
            return 0;
        }
        self.blocks.iter_mut().flatten().flatten().for_each(|rows| rows.len = tokens);
        self.len = tokens;
        tokens
    }

    /// Appends keys and values to block `index`. Returns all keys and values that the first new
    /// token attends to through `window` and those of the new tokens, `[kept + new, kv]`.
    pub(crate) fn append(
        &mut self,
        index: usize,
        k: &Tensor,
        v: &Tensor,
        window: Option<usize>,
    ) -> Result<(Tensor, Tensor)> {
        if self.blocks.len() <= index {
            self.blocks.resize_with(index + 1, || None);
        }
        let [keys, values] = match &mut self.blocks[index] {
            Some(rows) => rows,
            empty => empty.insert([Rows::for_rows_of(k)?, Rows::for_rows_of(v)?]),
        };
        Ok((keys.append(k, window)?, values.append(v, window)?))
    }

    /// Increases the number of tokens, after every block has appended them.
    pub(crate) fn advance(&mut self, tokens: usize) {
        self.len += tokens;
    }
}

impl Rows {
    fn for_rows_of(rows: &Tensor) -> Result<Self> {
        let (count, width) = rows.dims2()?;
        let capacity = count.next_power_of_two().max(CAPACITY_MIN);
        let buffer = Tensor::zeros((capacity, width), rows.dtype(), &rows.device())?;
        Ok(Self { buffer, len: 0, dropped: 0 })
    }

    fn append(&mut self, new: &Tensor, window: Option<usize>) -> Result<Tensor> {
        let count = new.dim(0)?;
        let seen = window.map_or(self.len, |window| self.len.min(window - 1));
        if self.len + count > self.buffer.dim(0)? {
            let kept = self.buffer.narrow(0, self.len - seen, seen)?;
            let capacity = (seen + count).next_power_of_two().max(CAPACITY_MIN);
            let width = new.dim(1)?;
            let buffer = Tensor::zeros((capacity, width), new.dtype(), &new.device())?;
            write(&buffer, 0, &kept)?;
            *self = Self { buffer, len: seen, dropped: self.dropped + self.len - seen };
        }
        write(&self.buffer, self.len, new)?;
        self.len += count;
        self.buffer.narrow(0, self.len - count - seen, seen + count)
    }
}

/// Copies `rows` to `buffer`, from row `at` on.
fn write(buffer: &Tensor, at: usize, rows: &Tensor) -> Result<()> {
    buffer.narrow(0, at, rows.dim(0)?)?.assign(rows)
}

#[cfg(test)]
mod tests {
    use fleetune_compute::tensor::Device;

    use super::*;

    fn token(number: usize) -> Tensor {
        Tensor::from_vec(vec![number as f32; 2], (1, 2), &Device::Cpu).unwrap()
    }

    fn first_column(rows: &Tensor) -> Vec<f32> {
        let rows = rows.contiguous().unwrap().flatten_all().unwrap().to_vec1::<f32>().unwrap();
        rows.into_iter().step_by(2).collect()
    }

    #[test]
    fn window_returns_only_visible_keys() {
        let (mut whole, mut windowed) = (KvCache::new(), KvCache::new());
        for i in 0..300 {
            let (keys, _) = whole.append(0, &token(i), &token(i), None).unwrap();
            assert_eq!(first_column(&keys), (0..=i).map(|n| n as f32).collect::<Vec<_>>());
            let (_, values) = windowed.append(0, &token(i), &token(i), Some(5)).unwrap();
            let first = i.saturating_sub(4);
            assert_eq!(first_column(&values), (first..=i).map(|n| n as f32).collect::<Vec<_>>());
            whole.advance(1);
            windowed.advance(1);
        }
        assert_eq!((whole.truncate(10), whole.len()), (10, 10));
        let (keys, _) = whole.append(0, &token(7), &token(7), None).unwrap();
        assert_eq!(first_column(&keys)[9..], [9.0, 7.0]);
        assert_eq!(windowed.truncate(300), 300);
        assert_eq!((windowed.truncate(299), windowed.len()), (0, 0), "earlier keys are gone");
    }
}
