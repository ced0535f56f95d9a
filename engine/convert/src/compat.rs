//! Functions under their names of release 7ebb097.

use crate::merge::CombineMethod;

#[doc(hidden)]
impl CombineMethod {
    pub fn draws(self) -> bool {
        self.is_random()
    }
}
