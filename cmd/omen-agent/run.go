// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/host/keylimecontroller"
	"funlab.casa/omen/internal/host/metrics"
	"funlab.casa/omen/internal/host/unitgen"
	"funlab.casa/omen/internal/host/workload"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
)

type runCommand struct{}

// Run runs the renewal daemon and its background loops until the process receives SIGTERM or
// SIGINT.
func (*runCommand) Run(inv *invocation) error {
	first, err := inv.newAgentForBoot()
	if err != nil {
		return err
	}
	c := first.Config()
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)
	installed, stopListening := first.ListenForWake(inv.ctx)
	defer stopListening()
	clock := daemon.WallClock{}
	systemd := &daemon.Systemd{Log: inv.log}
	tpm := newLateTPMWatcher(c.TPM.Device)
	go systemd.RunWatchdog(inv.ctx)
	p := &daemonProcess{
		inv:         inv,
		first:       first,
		checkInNews: make(chan struct{}, 1),
		workloadAPI: workload.NewEndpoint(inv.log),
		checkIns:    daemon.NewCheckInLoop(clock, inv.log, hintFor),
		sinks:       daemon.NewSinkLoop(clock, inv.log, hintFor),
		alarms:      daemon.NewAlarmLoop(clock, inv.log, hintFor),
		packages:    aptgate.NewLoop(),
		keylime:     keylimecontroller.New(inv.log, hintFor),
		unit:        &daemon.UnitSyncer{UnitStates: service.States, DaemonReload: service.DaemonReload, Restart: keylimeguard.BeginRestart, Log: inv.log},
	}
	publisher := metrics.NewPublisher(inv.ctx, version, c.Metrics, inv.log, p.recordMetrics)
	publisher.AddKeylimeStates(p.keylime.States)
	p.observer = publisher
	ctx, cancel := context.WithCancel(inv.ctx)
	var loops sync.WaitGroup
	for _, run := range []func(context.Context){p.checkIns.Run, p.sinks.Run, p.workloadAPI.Run, p.alarms.Run, p.packages.Run, p.keylime.Run} {
		loops.Go(func() { run(ctx) })
	}
	defer loops.Wait()
	defer cancel()
	checkFatal := func() error {
		p.unit.Sync(ctx)
		return tpm.checkRestartNeeded()
	}
	d := daemon.Daemon{
		Load:           p.load,
		BootHold:       c.Boot.Hold.Duration,
		Reload:         hup,
		Clock:          clock,
		Supervisor:     systemd,
		Log:            inv.log,
		Hint:           hintFor,
		CheckFatal:     checkFatal,
		OnReportChange: p.checkIns.RequestSoon,
		OnReconcile:    p.observe,
		Wake:           p.keylime.AlarmsChanged(),
		CheckInNews:    p.checkInNews,
		Installed:      installed,
	}
	return d.Run(ctx)
}

// daemonProcess holds the components of "omen-agent run" that persist across configuration reloads.
// None of them can block a renewal.
type daemonProcess struct {
	inv         *invocation
	observer    agent.Observer
	checkIns    *daemon.CheckInLoop
	sinks       *daemon.SinkLoop
	workloadAPI *workload.Endpoint
	unit        *daemon.UnitSyncer
	agent       *agent.Agent // agent for the current configuration
	first       *agent.Agent // agent that the first call of load uses
	checkInNews chan struct{}

	alarms   *daemon.AlarmLoop
	packages *aptgate.Loop
	keylime  *keylimecontroller.Controller
}

// load reads the configuration, creates a new agent, and passes it to each component.
func (p *daemonProcess) load() (daemon.Host, error) {
	inv := p.inv
	a, err := p.nextAgent()
	if err != nil {
		return nil, err
	}
	// The systemd generator reads only the default configuration file.
	if inv.cli.Config == config.DefaultPath {
		p.unit.SetRequirements(func(environment []string) []string { return unitgen.MissingPrivileges(a.Config(), environment) })
	}
	if p.agent != nil {
		a.InheritFrom(p.agent)
	}
	p.agent = a
	a.Observer = p.observer
	a.IsDaemon = true
	a.OnCheckInNews = p.announceCheckInNews
	a.KeepConfig()
	a.LoadConfig = func() (*config.Config, error) { return config.Load(inv.cli.Config) }
	p.checkIns.SetHost(a)
	p.sinks.SetHost(a)
	p.workloadAPI.Use(a.WorkloadAPI())
	p.configureOptionalLoops(a)
	for _, warningText := range a.ConflictingJobs(inv.ctx) {
		inv.log.Warn(warningText)
	}
	return a, nil
}

func (p *daemonProcess) nextAgent() (*agent.Agent, error) {
	if a := p.first; a != nil {
		p.first = nil
		return a, nil
	}
	return p.inv.newAgent()
}

// observe passes the result of a reconcile pass to the loops that depend on it.
func (p *daemonProcess) observe(state *agent.State) {
	p.alarms.Observe(state)
	p.packages.Observe(p.agent.PackageNews(state))
}

func (p *daemonProcess) announceCheckInNews() {
	select {
	case p.checkInNews <- struct{}{}:
	default: // a reconcile pass is already requested
	}
}

// configureOptionalLoops enables or disables the alarm loop and the Keylime controller, according
// to the configuration.
func (p *daemonProcess) configureOptionalLoops(a *agent.Agent) {
	var notifier daemon.Notifier
	if len(a.Config().Alarm.Command) > 0 {
		notifier = a
	}
	p.alarms.SetHost(notifier)
	var tenant keylimecontroller.Tenant
	if t := a.Tenant(); t != nil { // avoid storing a nil pointer in the interface
		tenant = t
	}
	p.keylime.SetTenant(tenant)
}

// recordMetrics passes the results of publishing the metrics to the current agent.
func (p *daemonProcess) recordMetrics(listener, textfile agent.Output) {
	p.agent.RecordMetrics(listener, textfile)
}

type reloadCommand struct {
	PID int `arg:"" help:"Process ID of the daemon."`
}

// Run sends SIGHUP to the daemon, and fails if the configuration is invalid. The daemon gets the signal
// in either case, so that it raises or clears its alarm.
func (r *reloadCommand) Run(inv *invocation) error {
	// Reject PIDs for which kill(2) would signal init or a group of processes.
	if r.PID <= 1 {
		return usageError(fmt.Errorf("process %d is not the omen-agent daemon; use \"systemctl reload omen-agent\"", r.PID))
	}
	if err := syscall.Kill(r.PID, syscall.SIGHUP); err != nil {
		return err
	}
	if _, err := os.Stat(inv.cli.Config); errors.Is(err, fs.ErrNotExist) {
		return nil // the daemon was started with another --config
	}
	_, err := inv.newAgent()
	return err
}
