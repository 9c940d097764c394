//! Faults that can do lasting harm: wrong clocks and restored disks. Each one strikes a settled
//! cluster, and the operator then does what the documentation says.

use std::thread;
use std::time::Duration;

use coffer_tests::cluster::wait_for_write;
use coffer_tests::faketime;
use coffer_tests::scratch::random_name;
use coffer_tests::wait::wait_until;

use super::Cluster;
use super::machine::Vote;

const JUMP_SECS: i64 = 400 * 86_400;

impl Cluster<'_> {
    /// Makes one clock, a minority or all of them wrong for a while. Nothing may be deleted.
    pub(super) fn jump_clocks(&mut self) {
        let managers = self.shuffled(|machine| machine.vote == Vote::Yes);
        let node = self.machines[managers[0]].node;
        let removed = random_name();
        node.create_secret(&removed, b"value");
        node.coffer(&["secret", "rm", &removed]).assert_success();

        let skewed = match self.random.below(3) {
            0 => managers[..1].to_vec(),
            1 => managers[..(managers.len() / 2).max(1)].to_vec(),
            _ => self.shuffled(|_| true),
        };
        let offset_secs = if self.random.below(3) == 0 { -JUMP_SECS } else { JUMP_SECS };
        let is_at_boot = self.random.next_bool();
        self.record_fault("clock jump", skewed[0]);
        self.journal.log(&format!("clocks {skewed:?}: {offset_secs:+} s, at boot: {is_at_boot}"));
        for index in &skewed {
            faketime::step(self.machines[*index].node, offset_secs);
            if is_at_boot {
                self.machines[*index].kill();
                self.start(*index);
            }
        }
        // The fault has to outlast the managers' polling of each other's clocks.
        thread::sleep(Duration::from_secs(4));
        self.pause(12_000);
        skewed.iter().for_each(|index| faketime::step(self.machines[*index].node, 0));

        self.episode.may_be_ahead = offset_secs > 0 && 2 * skewed.len() > managers.len();
        self.settle();
        for index in managers {
            let trash =
                self.machines[index].node.coffer(&["secret", "ls", "--deleted"]).assert_ok();
            assert!(trash.contains(&removed), "a wrong clock has purged the trash");
        }
    }

    /// Restores one manager's disk from an old copy, while the others keep every write.
    pub(super) fn restore_disk(&mut self) {
        let managers = self.shuffled(|machine| machine.vote == Vote::Yes);
        let [restored, witness, _, ..] = managers[..] else { return };
        self.record_fault("restored disk", restored);

        let node = self.machines[restored].node;
        self.machines[restored].kill();
        let copy = node.copy_disk();
        self.start(restored);
        wait_for_write(node);

        self.pause(2_000);
        self.machines[restored].kill();
        node.restore_disk(&copy);

        // Wait until all others have the writes that the restored manager is about to forget.
        let marker = random_name();
        wait_for_write(self.machines[witness].node);
        self.machines[witness].node.create_secret(&marker, b"value");
        for index in &managers[1..] {
            let node = self.machines[*index].node;
            wait_until("a manager is current", || {
                node.coffer(&["secret", "inspect", &marker]).code == Some(0)
            });
        }

        self.settle();
    }
}
