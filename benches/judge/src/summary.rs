//! Summarizes one measure over many paths.

/// The mean and the bad end of a distribution.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The arithmetic mean.
    pub mean: f64,
    /// A tenth of the values are worse than this.
    pub tenth: f64,
    /// The worst value.
    pub worst: f64,
}

impl Summary {
    /// Summarizes a measure of which more is better.
    ///
    /// # Panics
    /// Panics if there are no values.
    pub fn of_gain(values: impl Iterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        Summary {
            mean: values.iter().sum::<f64>() / values.len() as f64,
            tenth: values[values.len() / 10],
            worst: values[0],
        }
    }

    /// Summarizes a measure of which less is better.
    ///
    /// # Panics
    /// Panics if there are no values.
    pub fn of_cost(values: impl Iterator<Item = f64>) -> Self {
        let negated = Summary::of_gain(values.map(|it| -it));
        Summary {
            mean: -negated.mean,
            tenth: -negated.tenth,
            worst: -negated.worst,
        }
    }
}
