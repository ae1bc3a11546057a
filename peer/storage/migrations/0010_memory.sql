-- Search.


-- Insights shown to agents.


-- Questions and answers.


-- Retained insights.


-- Lessons, private records and imports.


-- Feedback and task outcomes.


-- Autonomy.


-- Squads and announcements.
