//! `sealane mesh`: sets up both sides of a federation with a foreign mesh.

pub mod add;
mod istio;
pub mod show;
mod spire;

use clap::Subcommand;
use sealane_api::ForeignObject;
use sealane_client::output;
use sealane_core::text::one_line;

/// Subcommands of `sealane mesh`.
#[derive(Debug, Subcommand)]
pub enum MeshCommand {
    /// Trust a foreign mesh: fetch its bundle once, show the fingerprints of its roots, and write a ForeignMesh.
    #[command(after_help = add::HELP)]
    Add(Box<add::MeshAddArgs>),
    /// Print what a foreign mesh must apply to trust and to call this federation.
    #[command(after_help = show::HELP)]
    Show(show::MeshShowArgs),
}

/// A table of objects that concern foreign meshes.
pub(super) fn table(objects: &[ForeignObject]) -> String {
    let rows = objects.iter().map(|object| {
        let ForeignObject { cluster, kind, name, state, message, .. } = object.clone();
        [cluster, kind, name, state, one_line(message)]
    });
    output::table(["cluster", "kind", "name", "state", "message"], rows)
}
