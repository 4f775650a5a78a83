// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"sync"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/util/errhint"
)

// exam is one examination of a host. What several checks need is read once, by the first of them.
type exam struct {
	Doctor
	config     *config.Config // as far as it is valid
	faults     []error        // of agent.toml
	fileFaults []error        // of the files that it names
	agent      *agent.Agent
	search     conflict.Search

	state   func() *agent.State
	surveys once[[]install.Survey]
	tpm     once[tpmState]
	health  once[[]bao.Health]
	trial   once[login]
	systemd once[ownUnits]
}

func (d Doctor) newExam() *exam {
	if d.Hint == nil {
		d.Hint = errhint.Of
	}
	if d.units == nil {
		d.units = service.States
	}
	p := &exam{Doctor: d}
	p.config, p.faults = config.Sound(d.Config)
	p.agent, p.fileFaults = agent.Examine(p.config, d.Root, cmp.Or(d.Log, slog.New(slog.DiscardHandler)))
	p.search, p.state = p.agent.Search(), sync.OnceValue(p.agent.State)
	return p
}

func (p *exam) close() {
	if client := p.agent.OpenBao(); client != nil {
		client.Close()
	}
}

// under returns where a file of the host is.
func (p *exam) under(path string) string { return filepath.Join("/", p.Root, path) }

func (p *exam) accounts() account.Book { return account.Of(p.under("/")) }

// once keeps the first answer. A check that timed out may still be asking.
type once[T any] struct {
	once  sync.Once
	value T
}

func (o *once[T]) get(ask func() T) T {
	o.once.Do(func() { o.value = ask() })
	return o.value
}
