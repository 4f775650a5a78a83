// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// AgentSurvey describes the configuration and state of the Keylime agent on this host.
type AgentSurvey struct {
	Push     bool
	Settings keylime.Settings // effective settings, including overrides from the environment
	Running  bool
	Rejected error // set if the agent's log shows that its last registration was rejected
	LogErr   error // set if the log cannot be read, so that Rejected is unknown
}

// SurveyAgent describes the Keylime agent that items configure. It returns nil if no item has an
// agent profile. It changes nothing and takes no lock. The items do not need a chain or a key.
func (i *Installer) SurveyAgent(ctx context.Context, items []Item) (*AgentSurvey, error) {
	hs := newHostState(i)
	defer hs.close()
	members, err := validateItems(withoutPEM(items), hs.config.Set)
	if err != nil {
		return nil, err
	}
	m := findMember(members, keylime.Agent)
	if m == nil {
		m = findMember(members, keylime.PushAgent)
	}
	if m == nil {
		return nil, nil
	}
	hs.findServices(ctx, members)
	if m.service == nil {
		return nil, m.serviceErr
	}
	controller := m.service.controller
	settings, err := m.profile.LoadWith(hs.config.Root, controller.Environment())
	if err != nil {
		return nil, err
	}
	for _, variable := range controller.Environment() {
		if dir, ok := strings.CutPrefix(variable, "KEYLIME_DIR="); ok && dir != "" {
			settings["keylime_dir"] = dir
		}
	}
	log, logErr := service.RecentLog(ctx, controller)
	return &AgentSurvey{
		Push: m.profile.RootOnly, Settings: settings,
		Running: controller.Alive(ctx) == nil, Rejected: checkRegistration(log), LogErr: logErr,
	}, nil
}

// ReregisterHint is the hint for a Keylime agent whose keys differ from those that the registrar
// has stored.
const ReregisterHint = `the registrar accepts only the key that it has stored for a UUID. See "The registrar refuses a Keylime agent with 403" in the manual (reference/keylime.md)`

var errRegistrationRejected = errors.New("the registrar has a different key for this agent's UUID (403), so agent_data.json was lost, the TPM was cleared, or two hosts share the UUID")

// registrationLogPattern matches the lines that rust-keylime logs when a registration succeeds or
// is forbidden.
var registrationLogPattern = regexp.MustCompile(`SUCCESS: Agent \S+ activated|Registration ?[Ff]orbidden`)

// checkRegistration returns an error if the last registration in the agent's log was forbidden.
func checkRegistration(log string) error {
	results := registrationLogPattern.FindAllString(log, -1)
	if len(results) == 0 || strings.HasPrefix(results[len(results)-1], "SUCCESS") {
		return nil
	}
	return &errhint.Error{Err: errRegistrationRejected, Hint: ReregisterHint}
}

// explainRejection adds the cause and a hint to err if svc is a Keylime agent whose registration
// was rejected. Otherwise it returns err unchanged.
func explainRejection(ctx context.Context, svc *managedService, err error) error {
	if svc.profile.Component != "agent" {
		return err
	}
	log, _ := service.RecentLog(ctx, svc.controller) //nolint:errcheck // the log only adds a cause to an error
	if checkRegistration(log) == nil {
		return err
	}
	return &errhint.Error{Err: fmt.Errorf("%w; %w", err, errRegistrationRejected), Hint: ReregisterHint}
}
