//! The page of limits. Every figure is the constant that the product enforces, which its crate
//! lists in `documented_limits`.

mod fleet;
mod inputs;
mod rewards;
mod serving;
mod table;
#[cfg(test)]
mod tests;

use table::Table;

pub(super) fn markdown() -> String {
    let areas = [inputs::tables(), rewards::tables(), fleet::tables(), serving::tables()];
    areas.iter().flatten().map(Table::to_string).collect::<Vec<_>>().join("\n")
}
