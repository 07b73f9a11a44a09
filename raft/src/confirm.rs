//! Asking voters whether a leader still leads, for all groups of a host at once.
//!
//! A read by ReadIndex needs the word of a quorum that nobody else led when the read came. openraft gets it by a
//! heartbeat of the group, which passes through the cores of the leader and of each voter. All that it rests on is
//! that a voter which grants a vote to another leader says so in its log first. So the voters' hosts are asked here
//! what their logs were told last, whatever the number of groups with one message to each host, and answer on the spot.
//!
//! Why it is safe. A leader with a higher vote was granted it by a quorum, and each of these told its log before it
//! answered. Two quorums share a voter. If a quorum that was asked after the read came has still granted the highest
//! vote to this leader, no other leader has committed anything before the read came. What earlier leaders committed was applied
//! here before the first entry of this leader's term was ([`Claim`] demands that one). What this leader committed was applied
//! here before a client was told, but not before followers were, and they serve reads too. So a read waits for all that
//! this leader has told others to apply.
//!
//! The quorum is that of the membership that openraft published last. It publishes after it has acted, so it may have
//! appended a newer membership by then, and two newer ones may make a leader that has no voter in common with the
//! published one. A claim is therefore made only while the log was told of no newer membership than the published one.
//!
//! Where a claim cannot be made or is not confirmed, openraft is asked, which knows what to do about it.
//!
//! Rounds of questions of one host follow each other: what comes during one travels with the next. One that takes long
//! is waited for [`ALONE`] at most, so that far voters hold nothing up.
//!
//! A round first asks only the hosts whose answers decided the last one, where those make a quorum. The others are
//! asked once those have failed, or after [`HEDGE_AFTER`]. The choice of voters has no bearing on safety.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use storage::seeded_bug;
use tokio::sync::oneshot;

use crate::host::{Lookup, RaftHost, Registered};
use crate::lease::exchange::promise;
use crate::lease::state::Leader;
use crate::peer::Peers;
use crate::proto;
use crate::proto::message::Body;
use crate::types::{LeaderId, Membership, StoredMembership};

/// How long the next round waits for the end of the one before it.
const ALONE: Duration = Duration::from_millis(1);
/// Hosts that answer within this time are preferred, and are given as long before the others are asked.
const HEDGE_AFTER: Duration = Duration::from_millis(4);
/// One in this many rounds asks every voter, to find out which are the fastest now.
const RACE_INTERVAL: u64 = 32;

/// What a leader says of itself: it led when this was made, as far as it knew, and has applied an entry of its own.
pub(crate) struct Claim {
    group: u64,
    leader: LeaderId,
    membership: Arc<StoredMembership>,
    /// The last entry that anybody may have seen the effect of.
    pub(crate) seen: u64,
    /// For how long a voter that confirms it must elect no other leader.
    promise_ms: u32,
}

impl Claim {
    /// `None` where this replica does not lead, or not for long enough.
    pub(crate) fn of(group: u64, replica: &Registered) -> Option<Self> {
        // A hibernating group need not wake for this: nothing that it led to is missing, and whoever else was granted a
        // vote, voters know.
        let (leader, membership) = replica.core.see(|metrics| {
            let leads = metrics.state.is_leader();
            leads.then(|| (*metrics.vote.leader_id(), metrics.membership_config.clone()))
        })?;
        let told = &replica.told;
        let published = membership.log_id().map(|id| id.index());
        if !told.follows(leader) || told.membership() > published {
            return None;
        }
        let applied = replica.cell.position().0?;
        // Seeded bug B12: a leader serves before it has applied what was committed before it led.
        let of_its_own = *applied.committed_leader_id() == leader || seeded_bug::is_on("B12");
        of_its_own.then_some(Self {
            group,
            leader,
            membership,
            seen: applied.index().max(told.committed()),
            promise_ms: 0,
        })
    }

    /// The same claim as the basis of [read leases](crate::lease). `None` in a joint configuration and for a leader
    /// without a vote: openraft leaves both without a recall.
    pub(crate) fn with_promise(self, leader: Leader, promise_ms: u32) -> Option<Self> {
        let configs = self.membership.membership().get_joint_config();
        let is_stable = matches!(&configs[..], [voters] if voters.contains(&leader.replica));
        (is_stable && leader == Leader::from(&self.leader)).then_some(Self { promise_ms, ..self })
    }

    #[cfg(test)]
    pub(crate) fn by(group: u64, leader: LeaderId, membership: Arc<StoredMembership>) -> Self {
        Self {
            group,
            leader,
            membership,
            seen: 0,
            promise_ms: 0,
        }
    }

    /// The other voters, each with its host.
    fn other_voters(&self) -> impl Iterator<Item = (u64, u64)> {
        let membership = self.membership.membership();
        let votes = |id: &u64| {
            membership
                .get_joint_config()
                .iter()
                .any(|voters| voters.contains(id))
        };
        let others = membership
            .nodes()
            .filter(move |(id, _)| **id != self.leader.node_id && votes(id));
        others.map(|(id, member)| (*id, member.host))
    }

    /// Whether it is enough to ask these hosts. Every voter is asked for a promise.
    fn needs_only(&self, hosts: &[u64]) -> bool {
        let membership = self.membership.membership();
        let is_asked = |replica: &u64| {
            membership
                .get_node(replica)
                .is_some_and(|member| hosts.contains(&member.host))
        };
        self.promise_ms == 0
            && is_quorum(membership, |replica| {
                *replica == self.leader.node_id || is_asked(replica)
            })
    }

    fn is_confirmed_by(&self, confirmed: &[u64]) -> bool {
        is_quorum(self.membership.membership(), |replica| {
            *replica == self.leader.node_id || confirmed.contains(replica)
        })
    }
}

/// Whether those for whom `holds` are a majority of each configuration in force.
pub(crate) fn is_quorum(membership: &Membership, holds: impl Fn(&u64) -> bool) -> bool {
    let mut configs = membership.get_joint_config().iter();
    configs.all(|voters| voters.iter().filter(|voter| holds(voter)).count() > voters.len() / 2)
}

/// The questions of one host.
pub(crate) struct Confirmations {
    peers: Peers,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: Vec<Question>,
    /// A round is under way that the next one waits for.
    asking: bool,
    /// The hosts that answered the last round before it was decided or hedged.
    preferred: Vec<u64>,
    rounds: u64,
}

struct Question {
    claim: Claim,
    /// Whether only the round's preferred hosts are asked at first.
    is_narrow: bool,
    confirmed: Vec<u64>,
    answer: oneshot::Sender<bool>,
}

impl Confirmations {
    /// Voters have `timeout` to answer.
    pub(crate) fn new(peers: Peers, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            peers,
            timeout,
            state: Mutex::default(),
        })
    }

    /// Whether a quorum says, after this call, that it follows the leader of the claim.
    pub(crate) async fn confirm(self: &Arc<Self>, claim: Claim) -> bool {
        let (answer, answered) = oneshot::channel();
        let question = Question {
            claim,
            is_narrow: false,
            confirmed: Vec::new(),
            answer,
        };
        let is_first = {
            let mut state = self.lock();
            state.waiting.push(question);
            !std::mem::replace(&mut state.asking, true)
        };
        if is_first {
            self.ask();
        }
        answered.await.unwrap_or(false)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }

    fn ask(self: &Arc<Self>) {
        drop(self.peers.env().spawn(self.clone().follow()));
    }

    async fn follow(self: Arc<Self>) {
        // Reads that are ready to run join the round.
        tokio::task::yield_now().await;
        let mut round = self.start_round();
        let decided = tokio::time::timeout(ALONE, round.decide()).await.is_ok();
        self.next();
        if !decided
            && tokio::time::timeout(HEDGE_AFTER - ALONE, round.decide())
                .await
                .is_err()
        {
            round.hedge();
        }
        self.lock().preferred = std::mem::take(&mut round.confirming);
        round.decide().await;
    }

    fn start_round(&self) -> Round<'_> {
        let mut state = self.lock();
        state.rounds += 1;
        if state.rounds.is_multiple_of(RACE_INTERVAL) {
            state.preferred.clear();
        }
        let (questions, preferred) = (std::mem::take(&mut state.waiting), state.preferred.clone());
        drop(state);
        Round::start(self, questions, preferred)
    }

    /// Begins the round behind one that ended or takes long.
    fn next(self: &Arc<Self>) {
        let mut state = self.lock();
        state.asking = !state.waiting.is_empty();
        if state.asking {
            drop(state);
            self.ask();
        }
    }
}

/// What was asked of one voter: which question it belongs to, and who it is.
type Asked = (usize, u64);
/// A host, what it was asked, and its reply.
type Answers = (u64, Vec<Asked>, proto::ClaimsReply);

/// Questions that travel together.
struct Round<'a> {
    of: &'a Confirmations,
    /// Empty once every voter has been asked.
    preferred: Vec<u64>,
    /// The hosts that have confirmed an open question.
    confirming: Vec<u64>,
    /// `None`: answered.
    questions: Vec<Option<Question>>,
    calls: FuturesUnordered<Pin<Box<dyn Future<Output = Answers> + Send>>>,
}

impl<'a> Round<'a> {
    fn start(of: &'a Confirmations, mut questions: Vec<Question>, preferred: Vec<u64>) -> Self {
        for question in &mut questions {
            question.is_narrow = question.claim.needs_only(&preferred);
        }
        let mut round = Self {
            of,
            preferred: Vec::new(),
            confirming: Vec::new(),
            questions: questions.into_iter().map(Some).collect(),
            calls: FuturesUnordered::new(),
        };
        round.send(|question, host| !question.is_narrow || preferred.contains(&host));
        round.preferred = preferred;
        // A voter that is alone needs nobody's word.
        (0..round.questions.len()).for_each(|number| round.settle(number));
        round
    }

    /// Asks the voters that were left out, unless that has been done.
    fn hedge(&mut self) {
        let preferred = std::mem::take(&mut self.preferred);
        if !preferred.is_empty() {
            self.send(|question, host| question.is_narrow && !preferred.contains(&host));
        }
    }

    /// Sends the open questions to the chosen hosts among their voters.
    fn send(&mut self, is_chosen: impl Fn(&Question, u64) -> bool) {
        let mut by_host: BTreeMap<u64, (Vec<Asked>, Vec<proto::Claim>)> = BTreeMap::new();
        for (number, question) in self.questions.iter().enumerate() {
            let Some(question) = question else { continue };
            let Claim { group, leader, .. } = &question.claim;
            for (voter, host) in question
                .claim
                .other_voters()
                .filter(|(_, host)| is_chosen(question, *host))
            {
                let (asked, claims) = by_host.entry(host).or_default();
                asked.push((number, voter));
                claims.push(proto::Claim {
                    group: *group,
                    voter,
                    term: leader.term,
                    leader: leader.node_id,
                    promise_ms: question.claim.promise_ms,
                });
            }
        }
        for (host, (asked, claims)) in by_host {
            let message = proto::Message {
                body: Some(Body::Claims(proto::Claims {
                    claims,
                    ..Default::default()
                })),
                ..Default::default()
            };
            let (link, timeout) = (self.of.peers.link(host), self.of.timeout);
            // Queued before this returns: a link sends in the order of its calls.
            let started = link.start(message);
            self.calls.push(Box::pin(async move {
                let answer = match started {
                    Ok(reply) => link.wait(reply, timeout).await,
                    Err(e) => Err(e),
                };
                match answer {
                    Ok(Body::ClaimsReply(reply)) => (host, asked, reply),
                    // A host of an older build, or one that cannot be reached: it confirms nothing.
                    Ok(_) | Err(_) => (host, asked, proto::ClaimsReply::default()),
                }
            }) as Pin<Box<dyn Future<Output = Answers> + Send>>);
        }
    }

    /// Waits until every question is answered. May be broken off and called again.
    async fn decide(&mut self) {
        while self.questions.iter().any(Option::is_some) {
            if self.calls.is_empty() {
                self.hedge();
            }
            let Some((host, asked, reply)) = self.calls.next().await else {
                break;
            };
            for ((number, voter), confirmed) in asked.into_iter().zip(reply.confirmed) {
                if let Some(question) = self.questions[number].as_mut().filter(|_| confirmed)
                    && (question.claim.promise_ms == 0 || reply.has_promised)
                {
                    question.confirmed.push(voter);
                    self.settle(number);
                    if !self.confirming.contains(&host) {
                        self.confirming.push(host);
                    }
                }
            }
        }
        for question in self.questions.drain(..).flatten() {
            // Whoever asked may have gone away.
            question.answer.send(false).ok();
        }
    }

    /// Answers a question that a quorum has confirmed.
    fn settle(&mut self, number: usize) {
        let confirmed = |question: &mut Question| question.claim.is_confirmed_by(&question.confirmed);
        if let Some(question) = self.questions[number].take_if(confirmed) {
            question.answer.send(true).ok();
        }
    }
}

/// Which of the claims this host's replicas confirm: those whose leader they granted their highest vote to.
pub(crate) fn check(host: &RaftHost, claims: &proto::Claims) -> proto::ClaimsReply {
    let confirms = |claim: &proto::Claim| {
        let Lookup::Here(replica) = host.lookup(claim.group, claim.voter) else {
            return false;
        };
        let leader = LeaderId {
            term: claim.term,
            node_id: claim.leader,
        };
        if claim.promise_ms > 0 {
            return promise(
                host,
                &replica,
                Leader::from(&leader),
                Duration::from_millis(claim.promise_ms.into()),
            );
        }
        // Seeded bug B27: a voter confirms whoever asks.
        replica.told.follows(leader) || seeded_bug::is_on("B27")
    };
    proto::ClaimsReply {
        confirmed: claims.claims.iter().map(confirms).collect(),
        has_promised: claims.claims.iter().any(|claim| claim.promise_ms > 0),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use std::collections::BTreeMap;

    use super::*;
    use crate::conformance::test_env;
    use crate::test_cluster::{Cluster, options, until};
    use crate::types::Member;
    use crate::{Connecting, Connector, Env, Group, HostIdentity, RaftOptions};

    fn membership(configs: &[&[u64]]) -> Membership {
        let configs: Vec<BTreeSet<u64>> = configs
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect();
        let members: BTreeMap<u64, Member> = configs
            .iter()
            .flatten()
            .map(|id| (*id, Member { host: *id }))
            .collect();
        Membership::new(configs, members).expect("a membership")
    }

    /// A cluster, the claim of its leader, and the leader followed by the other two.
    async fn claimed() -> (Cluster, Claim, Vec<Group>) {
        let cluster = Cluster::start_with(RaftOptions {
            election_min: Duration::from_secs(4),
            election_max: Duration::from_secs(5),
            ..options()
        })
        .await;
        let mut groups = cluster.groups.clone();
        until("all follow", || {
            groups.iter().all(|group| group.leader().is_some()).then_some(())
        })
        .await;
        groups.sort_by_key(|group| !group.is_leader());
        let claim = until("it claims", || {
            Claim::of(groups[0].id().0, groups[0].registered())
        })
        .await;
        (cluster, claim, groups)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_round_asks_the_preferred_host_and_after_a_failure_the_other() {
        let (mut cluster, claim, groups) = claimed().await;
        let [second, third] = [1, 2].map(|at: usize| groups[at].raft_host().identity().host);
        let ask = async |preferred: Vec<u64>| {
            let (answer, answered) = oneshot::channel();
            let question = Question {
                claim: Claim::by(claim.group, claim.leader, claim.membership.clone()),
                is_narrow: false,
                confirmed: Vec::new(),
                answer,
            };
            let mut round = Round::start(groups[0].raft_host().confirmations(), vec![question], preferred);
            let calls = round.calls.len();
            round.decide().await;
            (calls, round.confirming, answered.await.unwrap())
        };
        assert_eq!(ask(vec![second]).await, (1, vec![second], true));
        cluster.lose(&groups[1]).await;
        assert_eq!(ask(vec![second]).await, (1, vec![third], true));
        assert_eq!(ask(vec![99]).await, (2, vec![third], true));
        cluster.lose(&groups[2]).await;
        assert_eq!(ask(vec![third]).await, (1, vec![], false));
        cluster.end().await;
    }

    /// Records who is dialed, which a link does at its first call, and never connects.
    #[derive(Default)]
    struct Silent(Mutex<Vec<String>>);

    impl Connector for Silent {
        fn connect(&self, address: String) -> Connecting {
            self.0.lock().unwrap().push(address);
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_others_are_asked_when_the_preferred_host_is_silent() {
        let dialed = Arc::new(Silent::default());
        let env = Env {
            connector: dialed.clone(),
            ..test_env()
        };
        let peers = Peers::new(
            HostIdentity {
                cluster_id: "c".into(),
                host: 1,
            },
            env,
        );
        (2..=3).for_each(|host: u64| peers.set_address(host, host.to_string()));
        let confirmations = Confirmations::new(peers, Duration::from_secs(1));
        confirmations.lock().preferred = vec![3];
        let voters = Arc::new(StoredMembership::new(None, membership(&[&[1, 2, 3]])));
        let mut confirmed =
            Box::pin(confirmations.confirm(Claim::by(1, LeaderId { term: 1, node_id: 1 }, voters)));
        tokio::time::timeout(HEDGE_AFTER / 2, &mut confirmed)
            .await
            .unwrap_err();
        assert_eq!(*dialed.0.lock().unwrap(), ["3"]);
        tokio::time::timeout(HEDGE_AFTER * 2, &mut confirmed)
            .await
            .unwrap_err();
        assert_eq!(*dialed.0.lock().unwrap(), ["3", "2"]);
        assert!(confirmations.lock().preferred.is_empty());
        assert!(!confirmed.await);
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_configuration() {
        let of = |configs: &[&[u64]], holds: &[u64]| is_quorum(&membership(configs), |id| holds.contains(id));
        assert!(of(&[&[1]], &[1]));
        assert!(!of(&[&[1, 2]], &[1]));
        assert!(of(&[&[1, 2, 3]], &[1, 3]));
        assert!(!of(&[&[1, 2, 3]], &[1, 4, 5]));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert!(!of(joint, &[1, 2]), "the new configuration has its say");
        assert!(!of(joint, &[1, 4]), "and so has the old one");
        assert!(of(joint, &[1, 2, 4]));
    }
}
