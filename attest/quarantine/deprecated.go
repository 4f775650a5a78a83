// SPDX-License-Identifier: Apache-2.0

package quarantine

// Answer is the former name of [Response].
//
// Deprecated: Use Response.
type Answer = Response
