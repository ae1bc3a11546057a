-- Search.

-- The index now holds the parts of identifiers and character pairs. The next search rebuilds it.
DROP TABLE IF EXISTS known_words;


-- Insights shown to agents.


-- Questions and answers.


-- Retained insights.


-- Lessons, private records and imports.


-- Feedback and task outcomes.


-- Autonomy.


-- Squads and announcements.
