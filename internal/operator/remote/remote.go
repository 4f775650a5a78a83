// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Operator runs omen-agent on machines, with the ssh of this program's user.
type Operator struct {
	Packages []*Package // that omen-agent is installed from; may be empty

	failedHost atomic.Pointer[string] // the first host whose upgrade has failed
	runners    sync.Map               // by their fleet.Target
}

// Served is a certificate that a host has installed.
type Served struct {
	Certificate string    `json:"certificate"` // nginx
	Name        string    `json:"common_name"`
	Until       time.Time `json:"until"`
	Doubt       string    `json:"not_proven,omitempty"` // why the host could not verify that it is served
	Remedy      string    `json:"remedy,omitempty"`     // for that, such as lines for the program's configuration
}

// ErrByHand means that a machine cannot join by ssh: it is not reached, or its agent.toml was
// written by hand. The join line, typed there, says what to do.
var ErrByHand = errors.New("it has to join by hand")

// Exit codes of a script: for a machine without omen-agent, for one whose omen-agent is too old
// for its programs, and for one with an agent.toml written by hand.
const (
	exitAgentMissing = 91
	exitManualConfig = 92
	exitAgentTooOld  = 93
)

// identifyScript takes the exit code for an omen-agent of v0.2, which cannot be asked about programs, and
// their words. That code is 0 if v0.2 knows them all.
const identifyScript = `command -v omen-agent >/dev/null || exit 91
if ! [ -e /etc/omen-agent/joined ] && grep -qs '^ *\[openbao\]' /etc/omen-agent/agent.toml; then
	echo 'people wrote its agent.toml' >&2
	exit 92
fi
old=$1
shift
if omen-agent programs --help >/dev/null 2>&1; then
	[ $# = 0 ] || omen-agent programs --output json "$@" >/dev/null || exit
elif [ "$old" != 0 ]; then
	exit "$old"
fi
exec omen-agent identity --output json`

// Identify asks which TPM a machine has, and whether it knows and has its programs. It installs omen-agent
// where that is missing or too old.
func (o *Operator) Identify(ctx context.Context, h *fleet.Host) (*Identity, error) {
	runner := o.runnerFor(h)
	args := append([]string{"0"}, h.ProgramWords()...)
	if len(slices.DeleteFunc(h.Words(), program.KnownToV02)) > 0 {
		args[0] = strconv.Itoa(exitAgentTooOld)
	}
	output, err := runner.runScript(ctx, nil, identifyScript, args...)
	var remoteErr *Error
	if errors.As(err, &remoteErr) && (remoteErr.Code == exitAgentMissing || remoteErr.Code == exitAgentTooOld) {
		if err := o.install(ctx, runner, remoteErr.Code, h); err != nil {
			return nil, err
		}
		output, err = runner.runScript(ctx, nil, identifyScript, args...)
	}
	if err != nil {
		return nil, err
	}
	identity := new(Identity)
	if err = json.Unmarshal(output, identity); err == nil {
		err = identity.TPM.Check()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: omen-agent identity did not return a TPM ID: %w", runner, err)
	}
	return identity, nil
}

// certificateNamePattern is that of a [[certificate]] in agent.toml.
var certificateNamePattern = regexp.MustCompile(`^[a-z0-9-]{1,63}$`)

// Join has a machine join that has been enrolled, and says what its programs serve.
// Already means that it had joined before, and has done nothing.
func (o *Operator) Join(ctx context.Context, h *fleet.Host, joinCommand []string) (served []Served, alreadyJoined bool, err error) {
	runner := o.runnerFor(h)
	output, err := runner.run(ctx, nil, slices.Concat(joinCommand, h.Words(), []string{"--no-wait", "--output", "json"}))
	if err != nil {
		return nil, false, explainOldAgent(err)
	}
	var result struct {
		Already      bool `json:"already"`
		Certificates []struct {
			Name       string    `json:"name"`
			CommonName string    `json:"common_name"`
			NotAfter   time.Time `json:"not_after"`
		} `json:"certificates"`
		Doubts []struct {
			Certificate string `json:"certificate"`
			Reason      string `json:"reason"`
			Remedy      string `json:"remedy"`
		} `json:"not_proven"`
	}
	if err := json.Unmarshal(output, &result); err != nil {
		return nil, false, fmt.Errorf("%s: cannot read the output of omen-agent join: %w", runner, err)
	}
	served = make([]Served, 0, len(result.Certificates))
	for _, c := range result.Certificates {
		if c.Name == program.PushAgentName && h.Push {
			c.CommonName = "root" // the common name of a CA is not a DNS name
		}
		if _, problem := fleet.Literal(c.CommonName); problem != "" && c.CommonName != "" || !certificateNamePattern.MatchString(c.Name) {
			return nil, false, fmt.Errorf("%s: omen-agent join returned the name %.80q for the certificate %.80q", runner, c.CommonName, c.Name)
		}
		s := Served{Certificate: c.Name, Name: c.CommonName, Until: c.NotAfter}
		for _, d := range result.Doubts {
			if d.Certificate == c.Name {
				s.Doubt, s.Remedy = termsafe.Short(d.Reason, maxMessageBytes), string(termsafe.Lines(d.Remedy[:min(len(d.Remedy), maxMessageBytes)], ""))
			}
		}
		served = append(served, s)
	}
	return served, result.Already, nil
}

// keylimeArgRejectedPattern matches how an omen-agent without the Keylime words of a join command refuses them.
var keylimeArgRejectedPattern = regexp.MustCompile(`"(no-)?keylime(:[^"]*|-push-agent)" cannot be the name of a program`)

func explainOldAgent(err error) error {
	if !keylimeArgRejectedPattern.MatchString(err.Error()) {
		return err
	}
	return errhint.Errorf("its omen-agent is too old for attest, push_agent and agent_version: upgrade it", "%w", err)
}

// renewScript takes the certificates to renew, none for all. agent.toml may have other names for them.
const renewScript = `omen-agent renew "$@" || { code=$?; [ $code = 2 ] && [ $# -gt 0 ] || exit $code; omen-agent renew; }`

// Renew has a machine that has joined log in, and renew these certificates, or all. It waits two
// minutes for a daemon that holds the lock, as one does that an upgrade has just restarted.
func (o *Operator) Renew(ctx context.Context, h *fleet.Host, certificates ...string) error {
	var flags []string
	for _, name := range certificates {
		flags = append(flags, "--certificate="+name)
	}
	for delay := time.Second; ; delay *= 2 {
		_, err := o.runnerFor(h).runScript(ctx, nil, renewScript, flags...)
		if err == nil || !strings.Contains(err.Error(), "another omen-agent is installing") || delay > time.Minute || !openbao.Sleep(ctx, delay) {
			return err
		}
	}
}

// Report has a machine ask its services, and tell OpenBao. An old omen-agent fails.
func (o *Operator) Report(ctx context.Context, h *fleet.Host) error {
	_, err := o.runnerFor(h).run(ctx, nil, []string{"omen-agent", "report"})
	return err
}
