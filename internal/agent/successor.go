// SPDX-License-Identifier: Apache-2.0

package agent

import "context"

func (a *Agent) followCAs(context.Context) error { return nil }
