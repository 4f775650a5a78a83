// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"sync"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// checkEnv holds the state that the checks share during one call of Examine. Data that several
// checks need is loaded on first use and cached.
type checkEnv struct {
	Doctor
	config     *config.Config // the valid parts of agent.toml
	configErrs []error        // errors in agent.toml
	fileErrs   []error        // errors in the files that agent.toml refers to
	agent      *agent.Agent
	search     conflict.Search

	failedChecks []string // the checks so far that have found a problem or a warning

	state          func() *agent.State
	cachedIdentity lazy[identityResult]
	cachedSurveys  lazy[[]install.Survey]
	cachedTPMInfo  lazy[tpmInfo]
	cachedHealth   lazy[[]bao.Health]
	cachedLogin    lazy[loginResult]
	cachedUnits    lazy[agentUnits]
}

func (d Doctor) newCheckEnv() *checkEnv {
	if d.Hint == nil {
		d.Hint = errhint.Of
	}
	if d.unitStates == nil {
		d.unitStates = service.States
	}
	d.Log = cmp.Or(d.Log, slog.New(slog.DiscardHandler))
	env := &checkEnv{Doctor: d}
	env.config, env.configErrs = config.LoadPartial(d.ConfigPath)
	env.agent, env.fileErrs = agent.NewReadOnly(env.config, d.Root, d.Log)
	env.search = env.agent.ConflictSearch()
	env.state = sync.OnceValue(env.agent.State)
	return env
}

func (env *checkEnv) close() {
	if client := env.agent.OpenBao(); client != nil {
		client.Close()
	}
}

// hostPath returns path with Doctor.Root prepended.
func (env *checkEnv) hostPath(path string) string { return filepath.Join("/", env.Root, path) }

func (env *checkEnv) accounts() account.Database { return account.ForRoot(env.hostPath("/")) }

// lazy computes a value on first use and caches it. It is safe for concurrent use, because a check
// that timed out may still be running.
type lazy[T any] struct {
	once  sync.Once
	value T
}

func (l *lazy[T]) get(compute func() T) T {
	l.once.Do(func() { l.value = compute() })
	return l.value
}
