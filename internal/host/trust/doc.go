// SPDX-License-Identifier: Apache-2.0

// Package trust maintains the root CAs that a host has pinned, and follows CA rotations.
//
// Start with [Tracker.Load] in snapshot.go. It reads the anchor, client_ca and server_ca files from
// agent.toml into a [Snapshot]. The agent uses the Snapshot to verify and install certificates.
//
// [Tracker.Follow] in tracker.go updates those files during a CA rotation. It pins a new root only
// if an already pinned root has endorsed the new root as its successor, under the rules of
// [issuer.Successors]. It ignores any other cross certificate. It removes the old root once no
// mount and no installed certificate depends on that root.
//
// Package systemtrust copies pinned roots into the operating system's trust store.
package trust
