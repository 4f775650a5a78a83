// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Attestation is what a verifier knows of an agent.
type Attestation struct {
	State    State  `json:"operational_state"`
	Status   string `json:"attestation_status"`
	Count    int    `json:"attestation_count"`
	Last     int64  `json:"last_successful_attestation"` // Unix seconds
	Interval string `json:"maximum_attestation_interval"`
	Event    string `json:"last_event_id"` // of the last failure; a later success leaves it
}

// State is a verifier's operational_state of an agent.
type State int

// The states of keylime.common.states.
const (
	stateRegistered State = iota
	stateStart
	stateSaved
	stateGetQuote
	stateGetQuoteRetry
	stateProvideV
	stateProvideVRetry
	stateFailed
	stateTerminated
	stateInvalidQuote
	stateTenantFailed
)

// statePush replaces the operational_state of a push agent, which has no meaning.
const statePush State = -1

// Pushes reports that the verifier does not ask the agent, which has no port.
func (a Attestation) Pushes() bool { return a.State == statePush }

// stateNames are Keylime's words, in the order of the numbers.
var stateNames = [...]string{"Registered", "Start", "Saved", "Get Quote", "Get Quote (retry)", "Provide V",
	"Provide V (retry)", "Failed", "Terminated", "Invalid Quote", "Tenant Quote Failed"}

// String is the number and Keylime's word for it.
func (s State) String() string {
	if s < 0 || int(s) >= len(stateNames) {
		return strconv.Itoa(int(s))
	}
	return fmt.Sprintf("%d (%s)", int(s), stateNames[s])
}

const defaultMaxInterval = 10 * time.Second

// MaxInterval is how long two attestations may be apart.
func (a Attestation) MaxInterval() time.Duration {
	interval, err := time.ParseDuration(a.Interval)
	if err != nil || interval <= 0 {
		return defaultMaxInterval
	}
	return interval
}

// Healthy returns nil when the agent was attested at that time. attestation_status
// alone proves nothing: it stays PASS all through the retries.
func (a Attestation) Healthy(now time.Time) error {
	if a.Pushes() { // the verifier has a limit of its own for it
		if a.Status != "PASS" {
			return fmt.Errorf("attestation_status %s", a.Status)
		}
		return nil
	}
	if a.State != stateGetQuote && a.State != stateProvideV {
		return fmt.Errorf("operational_state %s", a.State)
	}
	if age := now.Sub(time.Unix(a.Last, 0)); age > a.MaxInterval() {
		return fmt.Errorf("last successful attestation %s ago, at most %s is allowed", age.Round(time.Second), a.MaxInterval())
	}
	return nil
}

// Goes reports that the verifier asks the agent, or tries to.
func (a Attestation) Goes() bool { return a.State >= stateStart && a.State <= stateProvideVRetry }

// GivenUp reports that the verifier could not reach the agent, and asks it no more until it is
// reactivated. An agent whose quote was refused has failed, which is something else.
func (a Attestation) GivenUp() bool {
	return a.State == stateFailed && strings.HasPrefix(a.Event, "internal.verifier.not_reachable")
}

// WorkedAt reports that the agent was still attested at that time, as far as the
// time of its last attestation says: what went wrong came later.
func (a Attestation) WorkedAt(t time.Time) bool {
	return !time.Unix(a.Last, 0).Add(a.MaxInterval()).Before(t)
}

// uuidPattern is what Keylime accepts as an agent's name.
var uuidPattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,80}$`)

// hostPattern is an address, or a name: contact_ip may be either.
var hostPattern = regexp.MustCompile(`^(?:[A-Za-z0-9_.-]{1,253}|\[?[0-9A-Fa-f:.]{2,45}\]?)$`)

// AgentState asks a verifier for one of its agents.
func (c *Client) AgentState(ctx context.Context, agent string) (Attestation, error) {
	record := newAgentRecord()
	err := c.agentRequest(ctx, http.MethodGet, agent, "", &record)
	if record.isPush() {
		record.State = statePush
	}
	return record.Attestation, err
}

// checkUUID returns an error unless agent is a UUID that is safe as a segment of a URL's path.
func checkUUID(agent string) error {
	if !uuidPattern.MatchString(agent) || strings.Trim(agent, ".") == "" {
		return fmt.Errorf("agent %q: not an agent's UUID", agent)
	}
	return nil
}

// agentRequest sends a request about an agent to a verifier or registrar.
func (c *Client) agentRequest(ctx context.Context, method, agent, action string, out any) error {
	if err := checkUUID(agent); err != nil {
		return err
	}
	prefix, err := c.apiPrefix(ctx)
	if err != nil {
		return err
	}
	return c.target.wrapIfWrongLeaf(doJSON(ctx, c.http, method, "https://"+c.target.Address+prefix+"/agents/"+agent+action, out))
}

// Reactivate has a verifier ask an agent again that it has given up. Any other it would ask
// twice from then on.
func (c *Client) Reactivate(ctx context.Context, agent string) error {
	return c.agentRequest(ctx, http.MethodPut, agent, "/reactivate", nil)
}

// Registration is what a registrar knows of an agent.
type Registration struct {
	IP          string `json:"ip"`
	Port        int    `json:"port"`
	Certificate string `json:"mtls_cert"` // PEM, or "disabled"
}

// Registration asks a registrar for an agent.
func (c *Client) Registration(ctx context.Context, agent string) (r Registration, err error) {
	err = c.agentRequest(ctx, http.MethodGet, agent, "", &r)
	return r, err
}

// EndorsementKey asks a registrar for the key to which it has made an agent's challenge, as the
// base64 of a TPM2B_PUBLIC. The status is 404 unless the agent has answered that challenge.
func (c *Client) EndorsementKey(ctx context.Context, agent string) (string, error) {
	var registered struct {
		EK string `json:"ek_tpm"`
	}
	err := c.agentRequest(ctx, http.MethodGet, agent, "", &registered)
	return registered.EK, err
}

// Target is the agent's port, which must serve the registered certificate.
func (r Registration) Target(bundle []byte) (Target, error) {
	block, _ := pem.Decode([]byte(r.Certificate))
	if block == nil || block.Type != "CERTIFICATE" {
		return Target{}, errors.New("the registrar holds no certificate of the agent: it registered without mTLS")
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return Target{}, fmt.Errorf("certificate that the registrar holds: %w", err)
	}
	if !hostPattern.MatchString(r.IP) || r.Port <= 0 || r.Port > 65535 {
		return Target{}, fmt.Errorf("the registrar holds the address %q, port %d: contact_ip and contact_port of the agent", r.IP, r.Port)
	}
	return Target{Address: net.JoinHostPort(trimBrackets(r.IP), strconv.Itoa(r.Port)), Leaf: leaf, Bundle: bundle}, nil
}
