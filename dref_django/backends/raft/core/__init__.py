"""The Raft consensus algorithm as pure logic. It does no I/O, reads no clock, and is given its randomness.

A cluster of Django processes has to agree on one sequence of commands, although any of its hosts may stop, come back,
or be cut off at any moment. Raft does that with a leader: it numbers the commands, sends them to the others, and a
command is *committed*, and never lost again, once a majority has it on disk. This package follows Diego Ongaro's
dissertation ("Consensus: Bridging Theory and Practice", 2014; sections are quoted from it), with the refinements that
practice has shown to be needed. Its files can be read in this order:

`messages`    The stored types and the messages between nodes. Every message carries its sender's term. A higher term
              makes the receiver a follower of that term; a message with a lower term is refused or dropped. So a reply
              counts only in the term of its request.
`ready`       The contract with the driver. The core never acts; it returns a `Ready`. A vote or an acknowledgement is
              sent only after the state that it confirms is durable. A leader may send entries before it has written
              them, because its own copy counts for the quorum only once it is on disk.
`log`         The log since the snapshot, and how far it is on disk, committed and applied.
`replica`     The state that all roles share, the rules for voting, and the changes of role.
`follower`    Takes entries from the leader, and commits only entries that are proven to match this leader's log.
`candidate`   Asks first whether it would be elected (pre-vote, 9.6); nodes with an active leader refuse (6.2).
`leader`      Begins with an empty entry: an entry of an earlier term is committed only together with one of its own
              (3.6.2). It steps down when no majority has replied for an election time-out (check-quorum), hands
              over on request (3.10), and confirms linearizable reads by a round of heartbeats, without an entry (6.4).
`progress`    What a leader knows of a follower, and sends to it next.
`membership`  One server at a time (4.1). A new node starts as a learner, and becomes a voter once it has caught up.
`node`        The interface: `Raft`.

A driver (one thread) saves the result of `bootstrap` before a founding node first starts, and uses `Raft` like this:

    raft = Raft(Config("a"), hard_state=..., snapshot=..., entries=..., random=Random())
    raft.tick(), step(), propose(), propose_members(), read(), transfer(), compact()     whenever there is reason to

    while raft.has_ready():
        ready = raft.ready()        one at a time; all of the above may be called before its advance()
        ...                         as `Ready` says: persist, send, restore, apply, serve reads
        raft.advance(ready)
    raft.early_messages()           any time, also between ready() and advance(): what need not wait for the disk

Assumptions and limits that the tests do not show:

- The disk is trusted. A node whose disk comes back older than it was (a restored backup, a copied virtual machine) may
  vote twice and lose what it acknowledged. A node that lost its disk has to join again under a new id.
- Node ids are never used twice, and the founding members are the same on every founding node: two different
  foundings are two clusters that do not notice each other.
- Nodes may fail, but are assumed not to be malicious. The transport authenticates the senders.
- Safety never depends on clocks. Progress does: ticks have to be about as long on all nodes, an election time-out has
  to be much longer than a round trip and a sync of the disk. A node that ticks several times too fast disturbs nobody
  (pre-vote), one that is starved of CPU for an election time-out is replaced if it led.
- A leader that is cut off accepts proposals until it steps down. They may be committed or lost; only the entry that is
  finally committed at their index shows which. A command that is proposed twice is committed twice: the state machine
  must detect duplicates.
- The driver must bound the log in memory (by compacting it) and the number of open proposals and reads.
- The latest snapshot is kept in memory, since a follower may need it at any time; the state machine has to fit twice.
- A cluster of n voters tolerates (n - 1) // 2 failures, so two voters tolerate none. Growing from one voter to three
  passes through that state. A node lost then stops the cluster until it is back, or until an operator makes a survivor
  a cluster of its own (outside this protocol), which loses the entries that only the lost nodes had.
"""
