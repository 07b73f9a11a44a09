//! The rows of a JSON file of any size, in any layout.
//!
//! A file is a sequence of objects and arrays. Its rows are those objects, the elements of those arrays, or
//! the members of a collection within each object, such as DynamoDB's `Items`. That collection is the rows'
//! *place*, written as the names that lead to it, joined with dots.
//!
//! The scanner cuts the text into values, the survey finds the place, and [`Rows`] walks to it.

mod rows;
mod scanner;
mod survey;

pub(crate) use rows::Rows;
