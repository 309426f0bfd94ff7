//! Tests with simulated files: sequences of calls are compared with a model, and interrupted at
//! every byte.

mod damage;
mod end;
mod faults;
mod format;
mod power;
mod random;
mod rig;
