//! `sealane-image` under the name that the manuals of 0.1 to 0.4 use: `cargo run -p sealane-tests --bin image`.

fn main() -> anyhow::Result<()> {
    sealane_image::cli::run()
}
