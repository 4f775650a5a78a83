// SPDX-License-Identifier: Apache-2.0

package conflict

import "context"

// Ours is the former name of [Search.FindAgentJobs].
//
// Deprecated: Use FindAgentJobs.
func (s Search) Ours(ctx context.Context) ([]string, error) {
	return s.FindAgentJobs(ctx)
}

// Tokens is the former name of [Search.FindTokens].
//
// Deprecated: Use FindTokens.
func (s Search) Tokens(ctx context.Context) ([]StaticToken, error) {
	return s.FindTokens(ctx)
}
