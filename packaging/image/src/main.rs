//! The program `sealane-image`.

fn main() -> anyhow::Result<()> {
    sealane_image::cli::run()
}
