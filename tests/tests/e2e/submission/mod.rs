//! All ways to make a job give the same weights, and find the same mistakes before the queue.

mod cases;
mod commands;
mod lab;
mod matrix;
mod mistakes;
