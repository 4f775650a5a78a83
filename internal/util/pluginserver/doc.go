// SPDX-License-Identifier: Apache-2.0

// Package pluginserver serves an auth method to OpenBao with fewer gRPC round trips per login than
// the SDK needs. Start reading at [Serve].
//
// The TPM auth method and the benchmark's null plugin both use this package, so that the benchmark
// compares the work of the two plugins and not how they are served.
package pluginserver
