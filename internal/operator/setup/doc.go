// SPDX-License-Identifier: Apache-2.0

// Package setup plans "omen init" and "omen ca replace". Start reading at [Init] and [ReplaceCA].
package setup
