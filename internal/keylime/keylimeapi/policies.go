// SPDX-License-Identifier: Apache-2.0

package keylimeapi

import (
	"context"
	"net/http"
)

// MaxLargeResponseSize exceeds the largest runtime policy that a verifier accepts by default.
const MaxLargeResponseSize = 128 << 20

// Policies lists the names of the verifier's runtime policies.
func (s *Session) Policies(ctx context.Context) ([]string, error) {
	var response struct {
		Results struct {
			Names []string `json:"runtimepolicy names"`
		}
	}
	err := s.Do(ctx, Request{Path: "/allowlists/", Limit: MaxLargeResponseSize}, &response)
	return response.Results.Names, err
}

// Policy returns the JSON of a runtime policy. If the verifier lacks it, the error satisfies [NotFound].
func (s *Session) Policy(ctx context.Context, name string) ([]byte, error) {
	var response struct {
		Results struct {
			Policy string `json:"runtime_policy"`
		}
	}
	err := s.Do(ctx, Request{Path: "/allowlists/" + name, Limit: MaxLargeResponseSize}, &response)
	return []byte(response.Results.Policy), err
}

// StorePolicy creates a runtime policy, or overwrites it if exists is set. The verifier refuses to create an
// existing policy with status 409.
func (s *Session) StorePolicy(ctx context.Context, name string, policy []byte, exists bool) error {
	request := Request{Method: http.MethodPost, Path: "/allowlists/" + name, Body: map[string]any{"runtime_policy": policy, "runtime_policy_key": ""}}
	if exists {
		request.Method = http.MethodPut
	}
	return s.Do(ctx, request, nil)
}

// DeletePolicy deletes a runtime policy. The verifier refuses with status 409 while an agent uses the policy.
func (s *Session) DeletePolicy(ctx context.Context, name string) error {
	return s.Do(ctx, Request{Method: http.MethodDelete, Path: "/allowlists/" + name}, nil)
}
