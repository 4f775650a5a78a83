// SPDX-License-Identifier: Apache-2.0

// Package metrics exposes the Prometheus metrics of a running agent. It can write them to a file
// for node_exporter's textfile collector, and serve them over HTTP on a loopback address.
//
// Start with [New] in metrics.go. [Metrics] implements [agent.Observer], through which the agent
// passes it renewal attempts and the host's state. family.go and gauges.go define the individual
// metrics.
//
// Label values are constants of this program or names from the configuration, never strings that a
// server sent. The metrics contain no secrets, and no error in this package can make a renewal
// fail. The package never writes through a symlink, and never listens on an address that other
// hosts can reach.
package metrics
