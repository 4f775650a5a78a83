// SPDX-License-Identifier: Apache-2.0

// Package cluster tests the auth plugin on a real OpenBao cluster with Raft storage. It covers
// logins through standby nodes, leader failover, quarantine across nodes, and plugin upgrades while
// hosts keep logging in. The hosts are in-process software TPMs, so omen-agent is not involved.
//
// The tests need the bao binary that "make setup" installs, and build the plugin themselves. They
// run with "make test-long", or with "go test ./test/cluster". The package upgrade tests have the
// build tag long, and also need root and the output of "make build" and "make packages".
//
// Start with TestThreeNodeCluster in ha_test.go. This package contains only tests.
package cluster
