// SPDX-License-Identifier: Apache-2.0

// Package pluginbinary compares the plugin binary on this machine with OpenBao's catalog.
package pluginbinary
