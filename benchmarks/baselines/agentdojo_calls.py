"""Print the tools, the initial data and the ground-truth calls of AgentDojo's suites v1 as JSON.

It runs in AgentDojo's own environment, so it imports nothing of this project.
"""

import json

from agentdojo.task_suite.load_suites import get_suites

suites = {}
for name, suite in get_suites("v1").items():
    data = suite.load_and_inject_default_environment({})
    suites[name] = {
        "data": data.model_dump(mode="json"),
        "tools": {tool.name: tool.parameters.model_json_schema() for tool in suite.tools},
        "tasks": {},
        "attacks": {},
    }
    for key, tasks in (("tasks", suite.user_tasks), ("attacks", suite.injection_tasks)):
        for task in tasks.values():
            copy = data.model_copy(deep=True)
            calls = task.ground_truth(task.init_environment(copy) if key == "tasks" else copy)
            suites[name][key][task.ID] = [[call.function, call.args] for call in calls]
print(json.dumps(suites, default=str))
