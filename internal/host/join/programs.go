// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/program"
)

// checkPrograms refuses a program that this host does not know or have, before OpenBao is asked.
func (j *Join) checkPrograms(ctx context.Context, h *found) error {
	for _, word := range j.Line.Words {
		if _, err := config.FindProgram(h.path(), word); err != nil && !isKeylime(word) {
			return err
		}
	}
	text := h.now.text
	for _, c := range certificatesOf(j.Line.Words...) {
		text = amend(text, certificateTable(c))
	}
	c, err := config.Draft(h.path(), []byte(text))
	if err == nil {
		err = agent.CheckUnits(ctx, c)
	}
	return h.inPlace(err, text)
}

func certificatesOf(words ...string) (all []program.Certificate) {
	for _, word := range words {
		p, _ := program.Find(word)
		all = append(all, p.Certificates...)
	}
	return all
}

func isKeylime(word string) bool { return certificatesOf(word)[0].Keylime }

// keeps reports whether agent.toml has all certificates of these programs.
func (p *present) keeps(words ...string) bool {
	return !slices.ContainsFunc(certificatesOf(words...), func(c program.Certificate) bool { return !slices.Contains(p.profiles, c.Profile) })
}

// extra returns a profile of agent.toml that the line does not include, or "".
func (p *present) extra(line Line) string {
	included := slices.Clone(trustProfiles)
	for _, c := range certificatesOf(line.Words...) {
		included = append(included, c.Profile)
	}
	if slices.ContainsFunc(line.Extras, func(e program.Extra) bool { return e.Kind == program.PushAgent }) {
		included = append(included, program.PushAgent)
	}
	for _, profile := range p.profiles {
		if !slices.Contains(included, profile) {
			return profile
		}
	}
	return ""
}
