# SPDX-License-Identifier: Apache-2.0
# Goes into agent.py, before its last line, where a test restarts the agent. The agent
# then keeps its first attestation key, as today's agents do.

import os
import pickle
import shutil

agent_tpm = keylime_agent.tpm_instance
plain_tpm_init = agent_tpm.tpm_init


def tpm_init(*args, **kwargs):
    ekcert, ek_tpm, _ = plain_tpm_init(*args, **kwargs)
    context = agent_tpm.get_tpm_metadata("aik_handle")
    if not os.path.exists("ak.data"):
        shutil.copyfile(context, "ak.context")
        with open("ak.data", "wb") as file:
            pickle.dump({key: agent_tpm.get_tpm_metadata(key) for key in ("aik_tpm", "aik_pw")}, file)
    shutil.copyfile("ak.context", context)
    with open("ak.data", "rb") as file:
        for key, value in pickle.load(file).items():
            agent_tpm._set_tpm_metadata(key, value)
    return ekcert, ek_tpm, agent_tpm.get_tpm_metadata("aik_tpm")


agent_tpm.tpm_init = tpm_init

