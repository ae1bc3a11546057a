DROP TABLE agent_claim;
