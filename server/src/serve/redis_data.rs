//! A new node that is started on the data of a Redis loads it before it accepts clients, or refuses to start.

use std::path::{Path, PathBuf};

use crate::base::config::ServeOptions;
use crate::base::error::Error;
use crate::base::os::files;
use crate::pipeline::Host;
use crate::tools::own;

/// The file that exists in the data directory from before a load until after it.
const MARKER: &str = "loading-redis-data";

/// A load that must be done.
pub(crate) struct Load {
    /// The RDB file. Without one, what an interrupted load has left is only removed.
    file: Option<PathBuf>,
    marker: Option<PathBuf>,
}

fn refusal(path: &Path, why: &str, flags: &str) -> Error {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let path = path.display().to_string();
    let remedy = format!("start the node with another --dir, then run `dotted import '{path}'{flags}`");
    Error::Setting(path, format!("this is the data of a Redis, which the node does not load, because {why}: {remedy}"))
}

/// Returns the load that a starting node must do.
pub(super) fn plan(options: &ServeOptions, is_new: bool) -> Result<Option<Load>, Error> {
    let marker = (!options.is_in_memory()).then(|| options.data.join(MARKER));
    let was_interrupted = marker.as_ref().is_some_and(|marker| marker.exists());
    if !is_new && !was_interrupted {
        let file = options.data.join(&options.dbfilename);
        if own::is_foreign(&file, &options.data) {
            tracing::warn!(
                "{0} is not loaded, as the node is not new: `dotted import {0}` copies its keys",
                file.display()
            );
        }
        return Ok(None);
    }
    let setting =
        |name: &str| options.ignored.iter().rfind(|(given, _)| given == name).map(|(_, value)| value.as_str());
    // Without --dir, a Redis keeps its data in the working directory.
    let directory = if options.has_default_data() { Path::new(".") } else { &options.data };
    let logs =
        [setting("appenddirname").unwrap_or("appendonlydir"), setting("appendfilename").unwrap_or("appendonly.aof")];
    let log = logs.map(|name| directory.join(name)).into_iter().find(|path| path.exists());
    let file = Some(directory.join(&options.dbfilename)).filter(|path| path.is_file());
    if options.has_default_data() && (options.is_in_memory() || options.join.is_some()) {
        for path in log.iter().chain(&file) {
            tracing::warn!("{0} is not loaded: `dotted import {0}` copies its keys", path.display());
        }
        return Ok(None);
    }
    if let Some(log) = log.filter(|_| options.appendonly != Some(false) || file.is_none()) {
        return Err(refusal(&log, "an append-only file needs redis-server to read it", ""));
    }
    if let Some(file) = &file {
        if options.join.is_some() {
            return Err(refusal(file, "it joins a cluster, whose keys it would overwrite", ""));
        }
        own::obstacle(file)?.map_or(Ok(()), |why| Err(refusal(file, &why, " --accept-losses")))?;
    } else if !was_interrupted {
        return Ok(None);
    }
    let mark = |marker: &PathBuf| files::replace_durably(marker, b"").map_err(|why| Error::File(marker.clone(), why));
    marker.iter().try_for_each(mark)?;
    Ok(Some(Load { file, marker }))
}

impl Load {
    pub(crate) fn run(self, node: &Host) -> Result<(), Error> {
        let name = self.file.as_ref().map(|file| file.display().to_string()).unwrap_or_default();
        match own::load(node, self.file.as_deref()) {
            Ok(keys) if self.file.is_some() => {
                tracing::info!(keys, "loaded {name}; later starts use the node's own data, and do not read it again");
            }
            Ok(_) => tracing::warn!("removed the keys of an interrupted load of Redis data, whose file is gone"),
            Err(why) => {
                let file = self.file.unwrap_or_default();
                return Err(refusal(
                    &file,
                    &format!("the load has failed ({})", why.with_causes()),
                    " --accept-losses",
                ));
            }
        }
        // This write queues behind those of the keys, and is synced.
        node.save_members();
        self.marker.iter().try_for_each(|it| files::remove_durably(it).map_err(|why| Error::File(it.clone(), why)))
    }
}
