//! Division of the host memory that a process has left after it has loaded its model.

use fleetune_model::EngineError;
use fleetune_system::memory::data_left;

/// Memory that requests get at most, because the machine has other work too.
pub const REQUEST_BYTES_MAX: u64 = 8 << 30;
/// Memory that requests get even if the cache of adapters must shrink for it.
pub const REQUEST_BYTES_MIN: u64 = 768 << 20;
/// One request may be parsed and compiled in the memory for requests divided by this.
pub const WORKSPACE_DIVISOR: usize = 3;
/// Estimated memory of one token in a tokenizer and in the trie for grammars.
const TOKEN_BYTES: usize = 512;
/// Limits of the number of resident tokenizers beside the base's.
pub const TOKENIZERS_MIN: usize = 2;
pub const TOKENIZERS_MAX: usize = 16;

/// Sizes in bytes. Half of the memory for requests is `held`, and a third is `workspace`. The last
/// sixth is left for adapters' tokenizers, passes and fragmentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub(crate) adapters: u64,
    /// For all open requests and their answers.
    pub(super) held: usize,
    /// For parsing, tokenising and compiling one request.
    pub(super) workspace: usize,
}

impl Budget {
    /// Divides what `RLIMIT_DATA` leaves. `fleetune serve` and agents set that limit, at most to the
    /// memory of the machine and of the control group.
    pub(crate) fn of_process(adapters: u64, is_cpu: bool) -> Result<Self, EngineError> {
        let left = data_left().map_err(|it| EngineError::machine(format!("getrlimit: {it}")))?;
        Ok(Self::of(left, adapters, is_cpu))
    }

    /// Returns how many tokenizers of adapters may be resident. They share an eighth of the memory
    /// for requests with the one that is being loaded.
    pub(crate) fn tokenizers(self, vocab_size: usize) -> usize {
        let fitting = self.held / 4 / (TOKEN_BYTES * vocab_size.max(1));
        fitting.saturating_sub(1).clamp(TOKENIZERS_MIN, TOKENIZERS_MAX)
    }

    fn of(available: u64, adapters: u64, is_cpu: bool) -> Self {
        // The adapters of a GPU pass through the host one at a time.
        let on_host = adapters.min(available - REQUEST_BYTES_MIN.min(available / 4 * 3));
        let free = (available - on_host).min(REQUEST_BYTES_MAX) as usize;
        Self {
            adapters: if is_cpu { on_host } else { adapters },
            held: free / 2,
            workspace: free / WORKSPACE_DIVISOR,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adapters_shrink_only_where_requests_would_have_too_little() {
        let mib = |available, is_cpu| {
            let budget = Budget::of(available, 2 << 30, is_cpu);
            (budget.adapters >> 20, budget.held >> 20)
        };
        let on_cpu = [0, 1 << 30, 3 << 30, u64::MAX].map(|available| mib(available, true));
        assert_eq!(on_cpu, [(0, 0), (256, 384), (2048, 512), (2048, 4096)]);
        assert_eq!(mib(1 << 30, false), (2048, 384));
    }

    #[test]
    fn the_tokenizer_that_is_being_loaded_counts() {
        // An eighth of 4 GiB holds eight tokenizers of 64 MiB.
        assert_eq!(Budget::of(4 << 30, 0, true).tokenizers(128 << 10), 7);
    }
}
