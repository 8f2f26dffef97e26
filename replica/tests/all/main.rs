//! The integration tests of `replica`, linked as one program.

mod disk;
mod failure_detection;
mod nodes;
mod regressions;

use replica::Capabilities;

/// With these an owner executes a write without asking the others first, so a test can choose the author.
const WITHOUT_HANDOVERS: Capabilities = Capabilities(Capabilities::OURS.0 & !Capabilities::HANDOVERS.0);
