// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/util/pluginserver"
)

func main() {
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: os.Stderr, JSONFormat: true})
	if err := pluginserver.Serve(log, factory, isLoginPath); err != nil {
		log.Error("plugin stopped", "error", err)
		os.Exit(1)
	}
}

func isLoginPath(path string) bool { return path == "challenge" || path == "login" }

func factory(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	b := &framework.Backend{
		BackendType:    logical.TypeCredential,
		RunningVersion: "v0.1.0",
		PathsSpecial:   &logical.Paths{Unauthenticated: []string{"challenge", "login"}},
		Paths:          []*framework.Path{challengePath(), loginPath()},
	}
	configCopy := *config
	configCopy.System = pluginserver.CacheSystemView(config.System)
	return b, b.Setup(ctx, &configCopy)
}
