#!/bin/sh
# The wrapper of rustc in .ci/run, which builds everything once, with the optimised core of Cargo.toml.
case "$*" in
# The unit tests of a library compile all of it again, and run for less time than it takes to optimise that.
*/lib.rs*" --test "*) exec "$@" -C opt-level=0 ;;
*" incremental="*) exec "$@" ;;
# In one piece, a crate is optimised with less work, and runs faster.
*" opt-level=2 "*) exec "$@" -C codegen-units=1 ;;
*) exec "$@" ;;
esac
