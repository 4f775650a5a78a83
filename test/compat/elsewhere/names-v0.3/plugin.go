// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	plugin "funlab.casa/omen/plugin"
	hclog "github.com/hashicorp/go-hclog"
	logical "github.com/openbao/openbao/sdk/v2/logical"
)

var _ func(context.Context, *logical.BackendConfig) (logical.Backend, error) = plugin.Factory
var _ func() logical.Factory = plugin.NewFactory
var _ func(hclog.Logger) error = plugin.Serve
var _ *string = &plugin.Version
