//! The multi-call binary. The commands are compiled into the library, so that they can use its private items.

fn main() {
    mos::main()
}
