// Package faulttest injects faults into a control plane and verifies that it stays linearizable and loses no data. It
// is imported only by tests.
//
// There are two harnesses:
//
//   - [Cluster] runs members in one process on fake time, with the real Raft, FSM, API, request forwarding, keys and
//     manifest loop on a simulated network and simulated disks.
//   - [Processes] runs three real members behind proxies, for faults that fake time cannot model: SIGKILL during a
//     snapshot, restore or certificate renewal, SIGSTOP, member replacement under a partition, full disks and lost
//     JetStream data. A simulated node sends events throughout.
//
// In both, a [Plan] derives a fault schedule from a seed, concurrent clients record a [History], and [CheckFleet]
// verifies the invariants on the final state.
//
// A seed determines the kind, time, duration and victim of each fault, and each client's sequence of requests. It does
// not determine goroutine scheduling within one instant of fake time, so two runs can resolve a race differently. Use
// -count to reproduce a failing seed.
package faulttest
