// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// do carries out a plan, and says that it is done.
func (j *job) do(p *admin.Plan, yes bool) error {
	if err := j.carryOut(p, yes, "Continue?"); err != nil {
		return err
	}
	return show(j, p, doneText)
}

// carryOut shows a plan, asks once, and does it. After a failure it says which steps were made.
func (j *job) carryOut(p *admin.Plan, yes bool, question string) error {
	if err := p.Err(); err != nil {
		return err
	}
	printEach(j.stderr, "  %s\n", wordsOf(p))
	printEach(j.stderr, "note: %s\n", p.Notes)
	if err := j.agree(yes || len(p.Steps) == 0, question); err != nil {
		return err
	}
	p.Waiting = func() { termsafe.Fprintf(j.stderr, "another operator is changing the fleet; waiting for that\n") }
	if err := p.Do(); err != nil {
		for _, step := range p.Steps {
			termsafe.Fprintf(j.stderr, "  %s: %s\n", map[bool]string{true: "done", false: "not done"}[step.Made], step.Words)
		}
		return errhint.Errorf(cmp.Or(errhint.Of(err), "fix this")+", then run the same command again to continue", "%w", err)
	}
	return nil
}

func wordsOf(p *admin.Plan) (words []string) {
	for _, step := range p.Steps {
		words = append(words, step.Words)
	}
	return words
}

func doneText(w io.Writer, p *admin.Plan) {
	if len(p.Steps) == 0 {
		termsafe.Fprintf(w, "nothing to do\n")
		return
	}
	termsafe.Fprintf(w, "done\n")
}

// printCommands prints a plan for an operator who has only bao, or wants to see each request.
func (j *job) printCommands(p *admin.Plan) error {
	if err := p.Err(); err != nil {
		return err
	}
	for _, line := range p.Commands() {
		termsafe.Fprintf(j.stdout, "%s\n", termsafe.Text(line))
	}
	return nil
}
