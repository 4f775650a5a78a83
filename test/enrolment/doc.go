// SPDX-License-Identifier: Apache-2.0

// Package enrolment tests how "omen apply" enrols TPMs that store no EK certificate, or whose chain
// is incomplete. It runs the real programs over SSH, with a local fake of the vendors' certificate
// services. The private test network has no default route, so the tests cannot reach a real vendor.
//
// The tests need the tools from "make setup". Run them with "go test -tags long ./test/enrolment".
package enrolment
