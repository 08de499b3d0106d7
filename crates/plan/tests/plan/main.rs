//! The planner's decisions in examples.

mod stories;
