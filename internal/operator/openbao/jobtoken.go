// SPDX-License-Identifier: Apache-2.0

package openbao

import "regexp"

// TokenInfo describes a token.
type TokenInfo struct {
	Accessor  string
	Policies  []string
	Period    int
	Namespace string `json:"namespace_path"`
}

// LookUpToken returns nil for a token that OpenBao does not accept.
func (c *Client) LookUpToken(token string) *TokenInfo {
	return c.lookUpToken("auth/token/lookup", Fields{"token": token})
}

// PeriodicTokens returns the tokens of the client's namespace that live as long as they are renewed.
func (c *Client) PeriodicTokens() (tokens []TokenInfo) {
	for _, accessor := range c.ListKeys("auth/token/accessors") {
		if token := c.lookUpToken("auth/token/lookup-accessor", Fields{"accessor": accessor}); token != nil && token.Period > 0 {
			tokens = append(tokens, *token)
		}
	}
	return tokens
}

var unknownTokenPattern = regexp.MustCompile(`(bad|invalid) (token|accessor)`)

func (c *Client) lookUpToken(path string, fields Fields) *TokenInfo {
	lookup := c.Child()
	data := lookup.Apply(Write(path, fields))
	if err := lookup.Err(); err != nil {
		if !unknownTokenPattern.MatchString(err.Error()) {
			c.Fail(err)
		}
		return nil
	}
	return decode[*TokenInfo](c, path, data)
}

// RevokeToken revokes a token, and those that were created with it.
func (c *Client) RevokeToken(token TokenInfo) {
	c.WithNamespace(token.Namespace).Apply(Write("auth/token/revoke-accessor", Fields{"accessor": token.Accessor}))
}

// CreateJobToken returns a token that outlives the client's, as long as a job renews it every 30 days.
func (c *Client) CreateJobToken(policy string, hasDefaultPolicy bool) string {
	return c.obtainToken("auth/token/create-orphan", Fields{"policies": []string{policy}, "period": "720h", "no_default_policy": !hasDefaultPolicy})
}
