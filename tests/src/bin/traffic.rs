//! Prints the idle traffic of one node, and the time to notice a stopped node, in clusters of 10, 100 and 300 nodes.

use simulator::traffic::{Idle, Traffic};

fn main() {
    println!(
        "nodes\tpeers that share\tgossip messages/s\tgossip B/s\tanti-entropy B/s\tall notice a stop, a return (ms)"
    );
    for count in [10, 100, 300] {
        let mut cluster = Idle::new(count);
        let Traffic { sharers, gossip_messages, gossip_bytes, anti_entropy_bytes } = cluster.measure(20);
        let noticed =
            cluster.stop_and_continue().map(|ms| ms.map_or("never".to_owned(), |ms| ms.to_string())).join(", ");
        println!("{count}\t{sharers:.0}\t{gossip_messages:.0}\t{gossip_bytes:.0}\t{anti_entropy_bytes:.0}\t{noticed}");
    }
}
