forbid (principal in Group::"team-a", action == Action::"Decrypt", resource);
