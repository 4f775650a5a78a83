// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"funlab.casa/omen/internal/plain"
)

// Bounds of a verifier's list.
const (
	maxListed = 1 << 15 // agents
	maxEvent  = 120     // bytes of the name of an event
)

// The states in which the verifier, or the tenant, has refused a quote.
const (
	stateInvalidQuote State = 9
	stateTenantFailed State = 10
)

// failure says why the verifier has failed the agent, "" if it has not. An agent that cannot be
// reached has not failed, though its attestation_status says so.
func (a Attestation) failure() string {
	event := strings.TrimSuffix(", "+plain.Short(a.Event, maxEvent), ", ")
	switch {
	case a.State == stateInvalidQuote:
		return "invalid quote" + event
	case a.State == stateTenantFailed: // the tenant leaves no event
		return "tenant quote failed"
	case a.State == stateFailed && (a.GivenUp() || event == ""):
		return ""
	case a.State == stateFailed || a.Status == "FAIL":
		return "attestation failed" + event
	}
	return ""
}

// EndorsementKey asks a registrar for the key to which it has made an agent's challenge, as the
// base64 of a TPM2B_PUBLIC. The status is 404 unless the agent has answered that challenge.
func (c *Client) EndorsementKey(ctx context.Context, agent string) (string, error) {
	var registered struct {
		EK string `json:"ek_tpm"`
	}
	err := c.askAbout(ctx, http.MethodGet, agent, "", &registered)
	return registered.EK, err
}

// Failing returns the agents that a verifier has failed, each with the reason.
func (c *Client) Failing(ctx context.Context) (map[string]string, error) {
	prefix, err := c.prefix(ctx)
	if err != nil {
		return nil, err
	}
	url := "https://" + c.target.Address + prefix + "/agents/?bulk=True"
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, c.target.explain(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, &StatusError{Method: http.MethodGet, URL: url, Status: response.StatusCode}
	}
	failing, err := readFailing(response.Body)
	if err != nil {
		return nil, fmt.Errorf("GET %s: not a list of agents: %w", url, err)
	}
	return failing, nil
}

// readFailing reads one agent at a time: the list of a large fleet has megabytes.
func readFailing(body io.Reader) (failing map[string]string, err error) {
	limited := &io.LimitedReader{R: body, N: maxAnswer}
	list := listReader{limited, json.NewDecoder(limited)}
	err = list.members(func(key string) error {
		if key != "results" {
			return list.Decode(new(json.RawMessage))
		}
		failing = map[string]string{}
		return list.members(func(agent string) error {
			state := Attestation{State: statePushes} // null leaves it
			err := list.Decode(&state)
			if why := state.failure(); why != "" && uuid.MatchString(agent) {
				failing[agent] = why
			}
			return err
		})
	})
	if err == nil && failing == nil {
		err = errors.New("it has no results")
	}
	return failing, err
}

// listReader reads JSON with a bound on each member of an object.
type listReader struct {
	limited *io.LimitedReader
	*json.Decoder
}

// members reads an object. read gets each key, and has to read the value.
func (l listReader) members(read func(key string) error) error {
	if token, err := l.Token(); token != json.Delim('{') {
		return errors.Join(errors.New("an object is missing"), err)
	}
	for count := 0; l.More(); count++ {
		if l.limited.N = maxAnswer; count == maxListed {
			return fmt.Errorf("more than %d entries", maxListed)
		}
		token, err := l.Token()
		if key, is := token.(string); is {
			err = read(key)
		}
		if err != nil {
			return err
		}
	}
	_, err := l.Token()
	return err
}
