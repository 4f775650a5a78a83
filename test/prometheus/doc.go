// SPDX-License-Identifier: Apache-2.0

// Package prometheus uses promtool to validate the alert rules, their unit tests, the dashboard's
// queries and the exported metrics. test/e2e checks the metrics of a real renewal.
//
// The tests need promtool from "make setup". They start no server and use no network. Run them with
// "go test ./test/prometheus".
package prometheus
