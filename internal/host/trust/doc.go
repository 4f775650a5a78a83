// SPDX-License-Identifier: Apache-2.0

// Package trust maintains the root CAs that a host has pinned, and follows CA rotations.
//
// Start with [Tracker.Load] in snapshot.go. It reads the anchor, client_ca and server_ca files that
// agent.toml names into a [Snapshot], against which the agent verifies and installs certificates.
//
// [Tracker.Follow] in tracker.go updates those files during a CA rotation. It pins a new root only if
// a pinned root has endorsed it as its successor, under the rules of [issuer.Successors]. Any other
// cross certificate is ignored. It removes the old root once no mount and no installed certificate
// depends on it.
//
// Package systemtrust copies pinned roots into the operating system's trust store.
package trust
