//! The seeded source of all choices.

use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::Value;

pub struct Random(StdRng);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(StdRng::seed_from_u64(seed))
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.0.random_range(0..limit)
    }

    pub fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Picks an item of a JSON array.
    pub fn item(&mut self, choices: &Value) -> Value {
        self.pick(choices.as_array().expect("the choices are an array"))
    }
}
