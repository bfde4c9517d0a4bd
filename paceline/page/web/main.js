document.body.append("Paceline");
